{{- if include "vaultdb.archive" . }}
{{- $name := include "vaultdb.name" . }}
{{- $archiver := .Values.archiver -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archiver
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}  # The archive's volume may allow only one pod.
  selector: {matchLabels: {app: {{ $name }}-archiver}}
  template:
    metadata:
      labels:
        app: {{ $name }}-archiver
        {{- include "vaultdb.podLabels" . | nindent 8 }}
      annotations: {vaultdb/settings: {{ include "vaultdb.config" . | sha256sum | quote }}}
    spec:
      {{- include "vaultdb.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $archiver.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 45  # The archiver spends up to 30 s on uploading its backlog.
      containers:
        - name: archiver
          {{- include "vaultdb.container" . | nindent 10 }}
          {{- include "vaultdb.env" . | nindent 10 }}
          {{- with $archiver.existingSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          args: [archive, run, --config, /etc/vaultdb/production.toml]
          resources: {{ toJson $archiver.resources }}
          volumeMounts:
            - {name: scratch, mountPath: /var/lib/vaultdb}
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.secure }}
            - {name: keys, mountPath: /etc/vaultdb/keys}
            {{- end }}
            {{- if $archiver.existingClaim }}
            - {name: archive, mountPath: /archive}
            {{- end }}
      volumes:
        - {name: scratch, emptyDir: {}}
        - {name: configuration, configMap: {name: {{ $name }}-config}}
        - {name: tmp, emptyDir: {}}
        {{- if .Values.secure }}
        - name: keys
          {{- include "vaultdb.keysVolume" (list . "archiver" list) | nindent 10 }}
        {{- end }}
        {{- with $archiver.existingClaim }}
        - {name: archive, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
{{- end }}
