{{- if .Values.podMonitor.enabled }}
{{- $name := include "vaultdb.name" . }}
{{- $job := print "vaultdb/" .Release.Namespace "/" $name }}
{{- $labels := merge (include "vaultdb.labels" . | fromYaml) .Values.podMonitor.labels -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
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
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if or .Values.podMonitor.rules (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PrometheusRule") }}
---
# A pod without an address is not scraped at all, so only rules that know the release can notice its absence.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}-pods
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  groups:
    - name: vaultdb-pods
      rules:
        - alert: VaultDBNoPods
          expr: absent(up{job="{{ $job }}"})
          for: 2m
          labels: {severity: critical, code: no_quorum, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: All pods of {{ $job }} are pending or gone, or Prometheus cannot discover them
            runbook_url: file:///usr/share/doc/vaultdb/docs/operating/kubernetes.md#placement
        - alert: VaultDBPodMissing
          expr: count by (job) (up{job="{{ $job }}"}) < {{ add .Values.replicas .Values.spares }}
          for: 2m
          labels: {severity: warning, code: node_down, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: A pod of {{ $job }} is pending or gone; `kubectl describe` shows the reason
            runbook_url: file:///usr/share/doc/vaultdb/docs/operating/kubernetes.md#placement
{{- end }}
{{- if .Values.podMonitor.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
