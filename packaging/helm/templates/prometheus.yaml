{{- if .Values.podMonitor.enabled }}
{{- $name := include "vaultdb.name" . }}
{{- $labels := merge (include "vaultdb.labels" . | fromYaml) .Values.podMonitor.labels -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector: {matchLabels: {app: {{ $name }}}}
  podMetricsEndpoints:
    - port: http
      interval: 5s
      {{- if .Values.secure }}
      scheme: https
      tlsConfig:
        ca: {secret: {name: {{ include "vaultdb.keysSecret" . }}, key: ca.crt}}
        serverName: {{ $name }}-client.{{ .Release.Namespace }}.svc
      authorization: {credentials: {name: {{ $name }}-tokens, key: prometheus.token}}
      {{- end }}
      relabelings:
        # The alert rules expect one job for each cluster, with a name that begins with "vaultdb".
        - {action: replace, targetLabel: job, replacement: vaultdb/{{ .Release.Namespace }}/{{ $name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.podMonitor.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
