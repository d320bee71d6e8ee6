{{- define "vaultdb.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (print .Release.Name "-vaultdb") (contains "vaultdb" .Release.Name)) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,43}$" $name) -}}
{{- fail (printf "the name %s must begin with a letter, and have no dots and at most 44 characters; set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "vaultdb.keysSecret" -}}
{{- .Values.existingSecret | default (print (include "vaultdb.name" .) "-keys") -}}
{{- end }}

{{- /* The value of `backup.archive`, which is empty if there is no archiver. */ -}}
{{- define "vaultdb.archive" -}}
{{- if .Values.archiver.existingClaim }}/archive{{ else }}{{ .Values.archiver.location }}{{ end -}}
{{- end }}

{{- /* The names of a Service, as a JSON list. The arguments are the root context and the end of the Service's name. */ -}}
{{- define "vaultdb.serviceNames" -}}
{{- $root := first . -}}
{{- $short := print (include "vaultdb.name" $root) "-" (last .) -}}
{{- $long := print $short "." $root.Release.Namespace -}}
{{- concat (list $short $long (print $long ".svc") (print $long ".svc.cluster.local")) $root.Values.extraNames | toJson -}}
{{- end }}

{{- /* Selectors use only the label `app`, so that they also match the pods of a cluster that is taken over. */ -}}
{{- define "vaultdb.labels" -}}
app.kubernetes.io/name: vaultdb
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* The fields that all pods share. */ -}}
{{- define "vaultdb.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The fields that all containers share. */ -}}
{{- define "vaultdb.container" -}}
image: {{ required "set the value `image` to the image that packaging/container/Dockerfile builds" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end }}

{{- /* Completes the configuration with the hash of the root token, which is not known when the chart is rendered. */ -}}
{{- define "vaultdb.env" -}}
{{- if .Values.secure -}}
env:
  - name: VAULTDB_SECURITY__ROOT_TOKEN_SHA256
    valueFrom: {secretKeyRef: {name: {{ include "vaultdb.name" . }}-tokens, key: root.sha256}}
{{- end }}
{{- end }}

{{- /*
A volume with `ca.crt`, some more keys, and one token as the file `token`. The arguments are the root context, the kind of
token, and the names of the keys. The files are optional, because the tokens and the keys of new nodes are added later.
*/ -}}
{{- define "vaultdb.keysVolume" -}}
{{- $root := first . -}}
{{- $files := prepend (last .) "ca.crt" -}}
{{- if eq (dig "security" "client_certs" "none" $root.Values.config) "optional" }}
{{- $files = concat $files (list "client.crt" "client.key") }}
{{- end -}}
projected:
  defaultMode: 288  # 0440
  sources:
    - secret:
        name: {{ include "vaultdb.keysSecret" $root }}
        optional: true
        items:
          {{- range $files }}
          - {key: {{ . }}, path: {{ . }}}
          {{- end }}
    - secret:
        name: {{ include "vaultdb.name" $root }}-tokens
        optional: true
        items: [{key: {{ index . 1 }}.token, path: token}]
{{- end }}

{{- define "vaultdb.claim" -}}
{{- $root := first . -}}
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: {{ last . }}}}
  {{- with $root.Values.storage.className }}
  storageClassName: {{ . | quote }}
  {{- end }}
{{- end }}
