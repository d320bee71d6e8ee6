{{- $name := include "vaultdb.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-monitor
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
spec:
  selector: {app: {{ $name }}-monitor}
  ports:
    - {name: monitor, port: 11100}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-monitor
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-monitor
  replicas: 1
  podManagementPolicy: Parallel  # An upgrade can then replace a pod that is not ready.
  selector: {matchLabels: {app: {{ $name }}-monitor}}
  template:
    metadata:
      labels:
        app: {{ $name }}-monitor
        {{- include "vaultdb.podLabels" . | nindent 8 }}
      annotations: {vaultdb/settings: {{ include "vaultdb.config" . | sha256sum | quote }}}
    spec:
      {{- include "vaultdb.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: monitor
          {{- include "vaultdb.container" . | nindent 10 }}
          {{- include "vaultdb.env" . | nindent 10 }}
          args: [monitor, --set, "monitor.host={{ .Values.listen }}", --config, /etc/vaultdb/production.toml]
          ports:
            - {name: monitor, containerPort: 11100}
          {{- $request := printf "{path: /health/live, port: monitor, scheme: %s}" (ternary "HTTPS" "HTTP" .Values.secure) }}
          startupProbe: {httpGet: {{ $request }}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 150}
          livenessProbe: {httpGet: {{ $request }}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          resources: {{ toJson .Values.monitor.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/vaultdb}
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.secure }}
            - {name: keys, mountPath: /etc/vaultdb/keys}
            {{- end }}
            {{- if .Values.monitor.existingSecret }}
            - {name: alerts, mountPath: /etc/vaultdb/alerts}
            {{- end }}
      volumes:
        - {name: configuration, configMap: {name: {{ $name }}-config}}
        - {name: tmp, emptyDir: {}}
        {{- if .Values.secure }}
        - name: keys
          {{- include "vaultdb.keysVolume" (list . "monitor" (list "monitor.crt" "monitor.key")) | nindent 10 }}
        {{- end }}
        {{- with .Values.monitor.existingSecret }}
        - {name: alerts, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
  volumeClaimTemplates:
    - {{- include "vaultdb.claim" (list . .Values.monitor.storageSize) | nindent 6 }}
