{{- /* A value in TOML. Helm's `toToml` would turn the integers of a values file into floats. */ -}}
{{- define "vaultdb.toml" -}}
{{- $parts := list -}}
{{- if kindIs "map" . -}}
{{- range $key, $value := . }}{{ $parts = append $parts (print (toJson $key) " = " (include "vaultdb.toml" $value)) }}{{ end -}}
{{- print "{" (join ", " $parts) "}" -}}
{{- else if kindIs "slice" . -}}
{{- range . }}{{ $parts = append $parts (include "vaultdb.toml" .) }}{{ end -}}
{{- print "[" (join ", " $parts) "]" -}}
{{- else -}}
{{- toJson . -}}
{{- end -}}
{{- end }}

{{- /* The sections of the configuration, as a JSON object: the user's, with the settings that the chart manages. */ -}}
{{- define "vaultdb.sections" -}}
{{- $values := .Values -}}
{{- $own := dict "monitor" (dict "host" (printf "%s-monitor.%s.svc" (include "vaultdb.name" .) .Release.Namespace)) -}}
{{- if $values.secure -}}
  {{- $_ := set $own "security" (dict "tokens" true "token_file" "keys/token" "ca_file" "keys/ca.crt"
    "cert_file" "keys/{name}.crt" "key_file" "keys/{name}.key" "peer_key_file" "keys/{name}.peer-key" "peers_file" "keys/peers") -}}
{{- else if $values.existingSecret -}}
  {{- fail "existingSecret needs secure=true" -}}
{{- else -}}
  {{- $names := dig "api" "allowed_hosts" list $values.config -}}
  {{- range list "client" "monitor" }}{{ $names = concat $names (include "vaultdb.serviceNames" (list $ .) | fromJsonArray) }}{{ end -}}
  {{- $_ := set $own "api" (dict "allowed_hosts" (uniq $names)) -}}
{{- end -}}
{{- if and $values.archiver.location $values.archiver.existingClaim -}}
  {{- fail "set either archiver.location or archiver.existingClaim, not both" -}}
{{- else if include "vaultdb.archive" . -}}
  {{- $_ := set $own "backup" (dict "archive" (include "vaultdb.archive" .)) -}}
{{- else if or $values.archiver.existingSecret $values.archiver.serviceAccountName -}}
  {{- fail "the archiver needs archiver.location or archiver.existingClaim" -}}
{{- end -}}
{{- mergeOverwrite (deepCopy $values.config) $own | toJson -}}
{{- end }}

{{- define "vaultdb.config" -}}
{{- $name := include "vaultdb.name" . -}}
data_dir = "/var/lib/vaultdb"
{{- range $section, $settings := include "vaultdb.sections" . | fromJson }}

[{{ $section }}]
{{- range $key, $value := $settings }}
{{ $key }} = {{ include "vaultdb.toml" $value }}
{{- end }}
{{- end }}
{{- range $id := until (int (add .Values.replicas .Values.spares)) }}

[[node]]
id = {{ $id }}
name = "node{{ $id }}"
host = {{ printf "%s-%d.%s.%s" $name $id $name (tpl $.Values.domain $) | trimSuffix "." | quote }}
http_port = 11000
peer_port = 12000
native_port = 13000
{{- if ge $id (int $.Values.replicas) }}
learner = true
{{- end }}
{{- end }}
{{- end }}
