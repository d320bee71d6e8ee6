{{- /* The values that say what to restore, as a JSON object. It is empty if there is no restore. */ -}}
{{- define "vaultdb.restore" -}}
{{- $given := .Values.restore | default dict -}}
{{- $restore := dict -}}
{{- range $key, $value := $given -}}
  {{- if and $value (not (and $given.id $given.from)) -}}
    {{- fail (printf "restore.%s is set, but a restore needs both restore.id and restore.from" $key) -}}
  {{- else if and $value (has $key (list "at" "timeline")) (has $given.from (list "upload" "volumes")) -}}
    {{- fail (printf "restore.%s needs an archive, but restore.from is %s" $key $given.from) -}}
  {{- end -}}
{{- end -}}
{{- if $given.id -}}
  {{- range $key, $default := dict "id" "" "from" "" "at" "" "timeline" "" "replaceData" false "keepTokens" false "bumpRevisions" 0 -}}
    {{- $_ := set $restore $key (get $given $key | default $default) -}}
  {{- end -}}
{{- end -}}
{{- toJson $restore -}}
{{- end }}

{{- define "vaultdb.restoreContainer" -}}
- name: restore
  {{- include "vaultdb.container" . | nindent 2 }}
  {{- include "vaultdb.env" . | nindent 2 }}
  command: [python3, -u, /etc/vaultdb/restore-volume.py]
  args: [{{ quote .Values.restore.id }}, {{ quote .Values.listen }}]
  resources: {{ toJson .Values.resources }}
  volumeMounts:
    - {name: data, mountPath: /var/lib/vaultdb}
    - {name: configuration, mountPath: /etc/vaultdb}
    - {name: restores, mountPath: /etc/vaultdb/restores}
    - {name: tmp, mountPath: /tmp}
    {{- if .Values.secure }}
    - {name: keys, mountPath: /etc/vaultdb/keys, readOnly: true}
    {{- end }}
{{- end }}
