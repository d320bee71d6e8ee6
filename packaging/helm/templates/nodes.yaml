{{- $name := include "vaultdb.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.secure }}
{{- $sections := include "vaultdb.sections" . | fromJson -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-config
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
data:
  production.toml: | {{- include "vaultdb.config" . | nindent 4 }}
  check-volume.py: | {{- .Files.Get "files/check-volume.py" | nindent 4 }}
  restore-volume.py: | {{- .Files.Get "files/restore-volume.py" | nindent 4 }}
  copy-keys.sh: | {{- .Files.Get "files/copy-keys.sh" | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # The nodes must find each other before they can serve.
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 11000}
    - {name: peers, port: 12000}
    - {name: native, port: 13000}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 11000}
    - {name: native, port: 13000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: {{ $name }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "vaultdb.labels" . | nindent 4 }}
  # The first hook compares these with the new release. The digest also shows Argo CD changes that concern only hooks.
  annotations:
    vaultdb/secure: {{ quote .Values.secure }}
    vaultdb/owner: {{ include "vaultdb.owner" . | quote }}
    vaultdb/extra-names: {{ toJson .Values.extraNames | quote }}
    vaultdb/restore: {{ (.Values.restore).id | default "" | quote }}
    vaultdb/values: {{ include "vaultdb.valuesDigest" . | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ add .Values.replicas .Values.spares }}
  podManagementPolicy: Parallel  # No pod is ready until a majority runs.
  selector: {matchLabels: {app: {{ $name }}}}
  # Only the limit of `minMachines` depends on the number of pods, so without it, changing that number restarts none.
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- include "vaultdb.podLabels" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: node
        vaultdb/settings: {{ list (omit $sections "monitor") .Values.domain | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "vaultdb.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ add 15 (div (dig "supervisor" "stop_deadline_ms" 5000 $sections) 1000) }}
      {{- include "vaultdb.placement" . | nindent 6 }}
      initContainers:
        {{- if .Values.secure }}
        - name: copy-keys
          {{- include "vaultdb.container" . | nindent 10 }}
          restartPolicy: Always
          command: [sh, /etc/vaultdb/copy-keys.sh]
          startupProbe:
            exec: {command: [test, -e, /etc/vaultdb/keys/.complete]}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          {{- $default := fromYaml "{requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 32Mi}}" }}
          resources: {{ mergeOverwrite $default (.Values.sidecarResources | default dict) | toJson }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: all-keys, mountPath: /etc/vaultdb/all-keys}
            - {name: keys, mountPath: /etc/vaultdb/keys}
        {{- end }}
        {{- if (.Values.restore).id }}{{ include "vaultdb.restoreContainer" . | nindent 8 }}{{ end }}
        - name: check-volume
          {{- include "vaultdb.container" . | nindent 10 }}
          command: [python3, /etc/vaultdb/check-volume.py, {{ $name }}-client.{{ .Release.Namespace }}.svc]
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/vaultdb}
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: restores, mountPath: /etc/vaultdb/restores}
            {{- if .Values.secure }}
            - {name: keys, mountPath: /etc/vaultdb/keys, readOnly: true}
            {{- end }}
      containers:
        - name: node
          {{- include "vaultdb.container" . | nindent 10 }}
          {{- include "vaultdb.env" . | nindent 10 }}
          command:
            - sh
            - -c
            - 'exec vaultdb node --id "${HOSTNAME##*-}" --listen {{ .Values.listen }} --config /etc/vaultdb/production.toml'
          ports:
            - {name: http, containerPort: 11000}
            - {name: peers, containerPort: 12000}
            - {name: native, containerPort: 13000}
          # The kubelet does not verify the certificate, and these routes need no token. Liveness must not depend on
          # the quorum, or healthy nodes would be restarted whenever it is lost.
          startupProbe:
            httpGet: {path: /health/live, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/rejoined, port: http, scheme: {{ $scheme }}}
            periodSeconds: 3
            timeoutSeconds: 5
          # The node keeps serving until all machines have stopped routing new connections to it.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/vaultdb}
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: tmp, mountPath: /tmp}
            # The commands that health findings suggest name the namespace that they find here.
            - {name: namespace, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
            {{- if .Values.secure }}
            - {name: keys, mountPath: /etc/vaultdb/keys, readOnly: true}
            {{- end }}
      volumes:
        - {name: configuration, configMap: {name: {{ $name }}-config}}
        - {name: tmp, emptyDir: {}}
        - {name: restores, configMap: {name: {{ $name }}-restores, optional: true}}
        - {name: namespace, downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}}
        {{- if .Values.secure }}
        - {name: keys, emptyDir: {medium: Memory}}
        {{- $files := list "peers" }}
        {{- range until 12 }}{{/* The schema allows nine voters and three spares. */}}
        {{- $files = concat $files (list (printf "node%d.crt" .) (printf "node%d.key" .) (printf "node%d.peer-key" .)) }}
        {{- end }}
        - name: all-keys
          {{- include "vaultdb.keysVolume" (list . "node" $files) | nindent 10 }}
        {{- end }}
  volumeClaimTemplates:
    - {{- include "vaultdb.claim" (list . .Values.storage.size) | nindent 6 }}
