{{- /* files/hooks.py explains the two Jobs. Their account, and its right to read the keys, exist only while they run. */}}
{{- $name := include "vaultdb.name" . }}
{{- $pods := list }}
{{- $claims := (include "vaultdb.release" . | fromJson).claims }}
{{- range until 12 }}{{/* The schema allows nine voters and three spares. */}}
{{- $pods = append $pods (print $name "-" .) }}
{{- end }}
{{- $statefulSets := list }}
{{- range list "nodes" "monitor" }}{{/* In both files, the StatefulSet is the last object. */}}
{{- $statefulSets = append $statefulSets (include (print $.Template.BasePath "/" . ".yaml") $ | splitList "\n---\n" | last | fromYaml) }}
{{- end }}
{{- $events := dict "before" "pre-install,pre-upgrade,pre-rollback" "after" "post-install,post-upgrade,post-rollback" }}
{{- $metadata := dict "name" (print $name "-hook") "namespace" .Release.Namespace
  "labels" (include "vaultdb.labels" . | fromYaml) "annotations" (dict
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
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get, patch, delete]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}-monitor], verbs: [get, patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-config], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-restores], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [get, patch]}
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
  statefulsets.json: {{ toJson $statefulSets | quote }}
  {{- range list "hooks.py" "checks.py" "kube.py" }}
  {{ . }}: | {{- $.Files.Get (print "files/" .) | nindent 4 }}
  {{- end }}
{{- if .Values.networkPolicy.egress }}
---
# The first Job runs before the release's own policy exists.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{ toJson $metadata }}
spec:
  podSelector: {matchLabels: {app: {{ $name }}-hook}}
  policyTypes: [Egress]
  egress: {{- include "vaultdb.egress" . | nindent 4 }}
{{- end }}
{{- range $hook, $when := $events }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $hook }}
  namespace: {{ quote $.Release.Namespace }}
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
        {{- include "vaultdb.podLabels" $ | nindent 8 }}
    spec:
      {{- include "vaultdb.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}-hook
      restartPolicy: Never
      containers:
        - name: hook
          {{- include "vaultdb.container" $ | nindent 10 }}
          command: [python3, -u, /etc/vaultdb/hooks.py, {{ $hook }}]
          env: [{name: RELEASE, value: {{ include "vaultdb.release" $ | quote }}}]
          resources: {{ include "vaultdb.hookResources" $ }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: keys, mountPath: /etc/vaultdb/keys}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: configuration, configMap: {name: {{ $name }}-hook}}
        - {name: keys, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
{{- end }}
