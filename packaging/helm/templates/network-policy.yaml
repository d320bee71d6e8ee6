{{- if .Values.networkPolicy.enabled }}
{{- $name := include "vaultdb.name" . }}
{{- $own := list $name (print $name "-monitor") (print $name "-archiver") (print $name "-hook") (print $name "-restore") }}
{{- $selector := dict "matchExpressions" (list (dict "key" "app" "operator" "In" "values" $own)) }}
{{- $clients := prepend .Values.networkPolicy.clients (dict "podSelector" $selector) -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
spec:
  podSelector: {{ toJson $selector }}
  {{- if .Values.networkPolicy.egress }}
  policyTypes: [Ingress, Egress]
  egress: {{- include "vaultdb.egress" . | nindent 4 }}
  {{- else }}
  policyTypes: [Ingress]
  {{- end }}
  ingress:
    - ports: [{port: 12000}]
      from: [{podSelector: {matchLabels: {app: {{ $name }}}}}]
    - ports: [{port: 11000}, {port: 13000}, {port: 11100}]
      from: {{ toJson $clients }}
{{- end }}
