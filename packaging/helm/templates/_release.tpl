{{- /* The fields of `Release` in files/kube.py, as a JSON object. */ -}}
{{- define "vaultdb.release" -}}
{{- $name := include "vaultdb.name" . }}
{{- $rights := dict "node" (list "members" "metrics") "monitor" (list "metrics") }}
{{- if include "vaultdb.archive" . }}{{ $_ := set $rights "archiver" (list "archive") }}{{ end }}
{{- if .Values.podMonitor.enabled }}{{ $_ := set $rights "prometheus" (list "metrics") }}{{ end }}
{{- $claims := list }}
{{- range until 12 }}{{/* The schema allows nine voters and three spares. */}}
{{- $claims = append $claims (print "data-" $name "-" .) }}
{{- end }}
{{- $release := dict "name" $name "namespace" .Release.Namespace "replicas" .Values.replicas "secure" .Values.secure
  "existing_secret" .Values.existingSecret "token_rights" $rights "timeout_s" .Values.hookTimeoutSeconds
  "extra_names" .Values.extraNames "cluster_domain" (include "vaultdb.clusterDomain" .) "claims" $claims
  "labels" (merge (dict "app" $name) (.Values.commonLabels | default dict))
  "owner" (include "vaultdb.owner" .) "values_digest" (include "vaultdb.valuesDigest" .) "app_version" .Chart.AppVersion
  "restore" (include "vaultdb.restore" . | fromJson)
  "client_names" (include "vaultdb.serviceNames" (list . "client") | fromJsonArray)
  "monitor_names" (include "vaultdb.serviceNames" (list . "monitor") | fromJsonArray) }}
{{- toJson $release }}
{{- end }}
