{{- /*
files/restore.py explains the Job. It is not a hook, because the pods need it to become ready. Where `lookup` finds
nothing, as under Argo CD, the Job of a finished restore is rendered again, and exits at once.
*/}}
{{- with $restore := include "vaultdb.restore" . | fromJson }}
{{- $name := include "vaultdb.name" $ }}
{{- $record := lookup "v1" "ConfigMap" $.Release.Namespace (print $name "-restores") | dig "data" $restore.id "{}" | fromJson }}
{{- if ne (get $record "state") "finished" }}
{{- if and (eq $restore.from "archive") (not (include "vaultdb.archive" $)) }}
{{- fail "restore.from=archive needs archiver.location or archiver.existingClaim" }}
{{- end }}
{{- $archiver := $.Values.archiver }}
{{- $metadata := dict "name" (print $name "-restore") "namespace" $.Release.Namespace
  "labels" (merge (dict "app" (print $name "-restore")) (include "vaultdb.labels" $ | fromYaml)) -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ merge (dict "annotations" ($.Values.restore.serviceAccountAnnotations | default dict)) $metadata | toJson }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $metadata }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}  # Kubernetes cannot restrict this right by name.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-restores], verbs: [get, patch]}
  # The Job ends with the steps of the second hook.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}, {{ $name }}-monitor], verbs: [get, patch]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: {{ (include "vaultdb.release" $ | fromJson).claims | toJson }}
    verbs: [get, patch]
  {{- if $.Values.secure }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-tokens], verbs: [get, patch]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ include "vaultdb.keysSecret" $ | quote }}], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-restore}
subjects: [{kind: ServiceAccount, name: {{ $name }}-restore, namespace: {{ quote $.Release.Namespace }}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {{ toJson $metadata }}
data:
  production.toml: | {{- include "vaultdb.config" $ | nindent 4 }}
  {{- range list "restore.py" "hooks.py" "checks.py" "kube.py" }}
  {{ . }}: | {{- $.Files.Get (print "files/" .) | nindent 4 }}
  {{- end }}
---
{{- /* A Job cannot change or run again, so each upgrade replaces it. */}}
{{- $suffix := list $.Values $.Release.Revision $.Chart.Version | toJson | sha256sum | trunc 6 }}
apiVersion: batch/v1
kind: Job
metadata: {{ merge (dict "name" (print $name "-restore-" $suffix)) $metadata | toJson }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app: {{ $name }}-restore
        {{- include "vaultdb.podLabels" $ | nindent 8 }}
    spec:
      {{- include "vaultdb.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}-restore
      restartPolicy: Never
      {{- if $archiver.existingClaim }}
      affinity:  # The archive's volume may allow only one machine.
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: {{ $name }}-archiver}}}
      {{- end }}
      containers:
        - name: restore
          {{- include "vaultdb.container" $ | nindent 10 }}
          command: [python3, -u, /etc/vaultdb/restore.py, run]
          {{- $variables := (include "vaultdb.env" $ | fromYaml).env | default list }}
          env: {{ append $variables (dict "name" "RELEASE" "value" (include "vaultdb.release" $)) | toJson }}
          {{- with $.Values.restore.existingSecret | default $archiver.existingSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          resources: {{ toJson $archiver.resources }}
          volumeMounts:
            - {name: scratch, mountPath: /var/lib/vaultdb}
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: keys, mountPath: /etc/vaultdb/keys}
            - {name: tmp, mountPath: /tmp}
            {{- if $archiver.existingClaim }}
            - {name: archive, mountPath: /archive, readOnly: true}
            {{- end }}
      volumes:
        - {name: scratch, emptyDir: {}}
        - {name: configuration, configMap: {name: {{ $name }}-restore}}
        - {name: keys, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
        {{- with $archiver.existingClaim }}
        - {name: archive, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
{{- end }}
{{- end }}
