{{- /* `helm upgrade --reuse-values` ignores the defaults of values that are newer than the release, so those may be missing. */ -}}

{{- define "vaultdb.name" -}}
{{- if eq (toString .Values.enabled) "false" -}}
{{- fail "enabled=false works only as the `condition` of a dependency in a parent chart" -}}
{{- end -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (print .Release.Name "-vaultdb") (contains "vaultdb" .Release.Name)) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,43}$" $name) -}}
{{- fail (printf "the name %s must begin with a letter, and have no dots and at most 44 characters; set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "vaultdb.owner" -}}
{{- .Release.Name }}/{{ dir .Template.BasePath -}}
{{- end }}

{{- define "vaultdb.valuesDigest" -}}
{{- toJson .Values | sha256sum -}}
{{- end }}

{{- define "vaultdb.clusterDomain" -}}
{{- .Values.clusterDomain | default "cluster.local" -}}
{{- end }}

{{- define "vaultdb.hookResources" -}}
{{- $default := fromYaml "{requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 512Mi}}" -}}
{{- mergeOverwrite $default (.Values.hookResources | default dict) | toJson -}}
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
{{- concat (list $short $long (print $long ".svc") (print $long ".svc." (include "vaultdb.clusterDomain" $root))) $root.Values.extraNames | toJson -}}
{{- end }}

{{- /* Selectors use only the label `app`, so that they also match the pods of a cluster that is taken over. */ -}}
{{- define "vaultdb.commonLabels" -}}
app.kubernetes.io/name: vaultdb
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.commonLabels }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "vaultdb.labels" -}}
{{ include "vaultdb.commonLabels" . }}
helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{- /* Pods lack the chart's version, because Flux can change that with every commit, which would restart them. */ -}}
{{- define "vaultdb.podLabels" -}}
{{- mergeOverwrite (include "vaultdb.commonLabels" . | fromYaml) (.Values.podLabels | default dict) | toYaml -}}
{{- end }}

{{- /* The fields that all pods share. */ -}}
{{- define "vaultdb.pod" -}}
enableServiceLinks: false
securityContext:
  {{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- $given := .Values.podSecurityContext | default dict }}
  {{- if not (hasKey $given "runAsNonRoot") }}{{/* The defaults of values.yaml are missing. */}}
  {{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) }}
  {{- end }}
  {{- range $field, $value := $given }}{{ $_ := set $context $field $value }}{{ end }}
  {{- range $field, $value := $context }}
  {{- if not (kindIs "invalid" $value) }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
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

{{- /* The user's variables, and the hash of the root token, which is not known when the chart is rendered. */ -}}
{{- define "vaultdb.env" -}}
{{- range .Values.extraEnv -}}
{{- if regexMatch "^(VAULTDB_|HOSTNAME$)" .name -}}
{{- fail (printf "extraEnv cannot set %s; put settings into the value `config`, where they are checked" .name) -}}
{{- end -}}
{{- end -}}
{{- if or .Values.secure .Values.extraEnv -}}
env:
{{- end }}
{{- with .Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
{{- if .Values.secure }}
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

{{- define "vaultdb.egress" -}}
{{- if not .Values.networkPolicy.enabled }}{{ fail "networkPolicy.egress needs networkPolicy.enabled=true" }}{{ end -}}
{{- $name := include "vaultdb.name" . -}}
- to: [{podSelector: {matchExpressions: [{key: app, operator: In, values: [{{ $name }}, {{ $name }}-monitor]}]}}]
- ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
{{ toYaml .Values.networkPolicy.egress }}
{{- end }}
