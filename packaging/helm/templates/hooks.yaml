{{- /* files/hooks.py explains the two Jobs. Their account, and its right to read the keys, exist only while they run. */}}
{{- $name := include "vaultdb.name" . }}
{{- $rights := dict "node" (list "members" "metrics") "monitor" (list "metrics") }}
{{- if include "vaultdb.archive" . }}{{ $_ := set $rights "archiver" (list "archive") }}{{ end }}
{{- if .Values.podMonitor.enabled }}{{ $_ := set $rights "prometheus" (list "metrics") }}{{ end }}
{{- $release := dict "name" $name "namespace" .Release.Namespace "replicas" .Values.replicas "secure" .Values.secure
  "existing_secret" .Values.existingSecret "token_rights" $rights "timeout_s" .Values.hookTimeoutSeconds
  "client_names" (include "vaultdb.serviceNames" (list . "client") | fromJsonArray)
  "monitor_names" (include "vaultdb.serviceNames" (list . "monitor") | fromJsonArray) }}
{{- $events := dict "before" "pre-install,pre-upgrade,pre-rollback" "after" "post-install,post-upgrade,post-rollback" }}
{{- $metadata := dict "name" (print $name "-hook") "labels" (include "vaultdb.labels" . | fromYaml) "annotations" (dict
  "helm.sh/hook" (print $events.before "," $events.after) "helm.sh/hook-weight" "-1"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $metadata }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get]}
  {{- if .Values.secure }}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}  # Kubernetes cannot restrict this right by name.
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-tokens], verbs: [get, patch]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "vaultdb.keysSecret" . | quote }}]
    verbs: [get{{ if not .Values.existingSecret }}, patch{{ end }}]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hook}
subjects: [{kind: ServiceAccount, name: {{ $name }}-hook, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {{ toJson $metadata }}
data:
  production.toml: | {{- include "vaultdb.config" . | nindent 4 }}
  hooks.py: | {{- .Files.Get "files/hooks.py" | nindent 4 }}
{{- range $hook, $when := $events }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $hook }}
  labels: {{- include "vaultdb.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $when }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ add $.Values.hookTimeoutSeconds 120 }}
  template:
    metadata:
      labels:
        app: {{ $name }}-hook
        {{- include "vaultdb.labels" $ | nindent 8 }}
    spec:
      {{- include "vaultdb.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}-hook
      restartPolicy: Never
      containers:
        - name: hook
          {{- include "vaultdb.container" $ | nindent 10 }}
          command: [python3, -u, /etc/vaultdb/hooks.py, {{ $hook }}]
          env: [{name: RELEASE, value: {{ toJson $release | quote }}}]
          resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 512Mi}}
          volumeMounts:
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: keys, mountPath: /etc/vaultdb/keys}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: configuration, configMap: {name: {{ $name }}-hook}}
        - {name: keys, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
{{- end }}
