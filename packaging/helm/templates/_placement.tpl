{{- /* The rules by which the scheduler places the nodes. None keeps a pod from the machine that it has just left. */ -}}
{{- define "vaultdb.placement" -}}
{{- $name := include "vaultdb.name" . -}}
{{- $selector := dict "matchLabels" (dict "app" $name) -}}
{{- /* This is not a spread constraint, because the scheduler ignores all soft ones on machines that have no zone. */ -}}
{{- $apart := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector) -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- $field := "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $terms := append (dig "podAntiAffinity" $field list $affinity) $apart -}}
affinity: {{ mergeOverwrite $affinity (dict "podAntiAffinity" (dict $field $terms)) | toJson }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {{ toJson $selector }}
  {{- if gt (int .Values.minMachines) 1 }}
  {{- $voters := list }}
  {{- range until (int .Values.replicas) }}{{ $voters = append $voters (print $name "-" .) }}{{ end }}
  # With fewer machines than minDomains, maxSkew is a fixed limit for each machine, whatever happens to the others.
  - maxSkew: {{ divf .Values.replicas .Values.minMachines | ceil | int | max 1 }}
    minDomains: 100000
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: DoNotSchedule
    labelSelector:
      matchExpressions: [{key: statefulset.kubernetes.io/pod-name, operator: In, values: {{ toJson $voters }}}]
  {{- end }}
{{- end }}

{{- /* A warning if a majority of the voters is on one machine. Only pods that exist before the upgrade are seen. */ -}}
{{- define "vaultdb.placementWarning" -}}
{{- $counts := dict -}}
{{- range until (int .Values.replicas) -}}
{{- with lookup "v1" "Pod" $.Release.Namespace (print (include "vaultdb.name" $) "-" .) | dig "spec" "nodeName" "" -}}
{{- $_ := set $counts . (add1 (get $counts .)) -}}
{{- end -}}
{{- end -}}
{{- range $machine, $count := $counts -}}
{{- if and (gt $count 1) (gt (mul 2 $count) (int $.Values.replicas)) }}

WARNING: {{ $count }} of the {{ $.Values.replicas }} voters run on {{ $machine }}, so the cluster stops if that machine fails.
To move a pod, see docs/operating/kubernetes.md#placement.
{{- end -}}
{{- end -}}
{{- end }}
