# docs/operating/kubernetes.md explains these values, and values.schema.json checks them.

# The image that packaging/container/Dockerfile builds, with its registry and tag. It is required.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The number of voters: 1, 3, 5, 7 or 9. Change it with `helm upgrade`, never with `kubectl scale`.
replicas: 5
# The number of further pods, up to 3, that have all data and replace a voter that is unreachable for a minute.
spares: 0

# Whether the cluster uses TLS and tokens.
secure: true
# A Secret with your own keys. The chart never changes it. By default, the chart creates the Secret NAME-keys.
existingSecret: ""
# Further host names or addresses by which clients reach the cluster or the monitor, such as a load balancer's.
extraNames: []

# The NAME of the StatefulSet, with which the other names begin. By default, it is the release's name, followed by
# "-vaultdb" unless it contains that word.
fullnameOverride: ""
# The host name of the first node is NAME-0.NAME, followed by this domain unless it is empty.
domain: "{{ .Release.Namespace }}.svc"
# The DNS domain of Kubernetes. The certificates also name the pods and the Services with it.
clusterDomain: cluster.local
# The address on which the pods listen. Use "::" if they have only IPv6 addresses.
listen: 0.0.0.0

# The volume of each node. Kubernetes does not allow an upgrade to change these values.
storage:
  size: 20Gi
  className: ""

# The resources of each node. These requests fit on a laptop. In production, request a whole CPU and all the memory.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 2Gi}
# These override the resources of the Jobs (50m CPU, 128Mi to 512Mi) and of each node's sidecar (10m CPU, 32Mi).
hookResources: {}
sidecarResources: {}

# No machine gets more than replicas / minMachines voters, rounded up. With 3, pods stay pending rather than give one
# machine a majority. The scheduler prefers to spread the nodes in any case.
minMachines: 1
# These labels are added to all objects and pods of the chart.
commonLabels: {}
# These apply to all pods of the chart.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  # On OpenShift, set these three to null.
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
# These apply to the nodes, which a change restarts one at a time.
podAnnotations: {}
affinity: {}
# Environment variables of the nodes, the monitor and the archiver, such as {name: TZ, value: UTC}. Put settings into
# `config` instead.
extraEnv: []

# The Service for clients, NAME-client.
service:
  type: ClusterIP
  annotations: {}

# The settings of docs/operating/settings.md, by section. A change restarts the nodes one at a time.
config:
  cluster:
    name: production
    auto_rebuild: true
    founding_timeout_ms: 3600000  # Pods can be slow to start, so a majority of empty nodes must not found a cluster.
  raft:
    heartbeat_ms: 100
    election_timeout_min_ms: 500
    election_timeout_max_ms: 1000
  api:
    cache_bytes: 1275068416  # All caches are scaled down to half of the memory limit.
  storage:
    block_cache_bytes: 536870912
    memtable_bytes: 134217728
    history_revisions: 1000000
    history_bytes: 1073741824
  supervisor:
    stop_deadline_ms: 20000

# How long a hook waits for the cluster. Keep it below Helm's --timeout, so that you see the reason for a failure.
hookTimeoutSeconds: 270

monitor:
  # A Secret that is mounted at /etc/vaultdb/alerts, for the `…_file` settings of the receivers in `config.monitor`.
  existingSecret: ""
  # The size of the volume for the monitor's history.
  storageSize: 1Gi
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}

archiver:
  # The archiver runs if you set a location, such as s3://bucket/path, or a PersistentVolumeClaim to hold the archive.
  location: ""
  existingClaim: ""
  # A Secret with the archiver's environment variables, such as AWS_ACCESS_KEY_ID.
  existingSecret: ""
  # A ServiceAccount for the archiver, if your cloud grants access to the bucket in that way.
  serviceAccountName: ""
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 2Gi}

# Restores all volumes before the nodes start. docs/operating/kubernetes-backup.md has the procedures.
restore:
  # A name for this restore. Each name is restored only once, so these values can stay set.
  id: ""
  # The source: upload, archive (the archiver's), volumes (the best survivor), or a URL such as s3://bucket/path.
  from: ""
  # The time or revision, and the timeline, to restore from an archive. The default is the latest state.
  at: ""
  timeline: ""
  # A Secret with the object store's environment variables. The default is the archiver's.
  existingSecret: ""
  # Annotations for the ServiceAccount NAME-restore, if your cloud grants access to the bucket in that way.
  serviceAccountAnnotations: {}
  # Whether a backup or an archive may replace data on the volumes, which is then moved aside.
  replaceData: false
  # The options --keep-tokens and --bump-revisions of `vaultdb restore`. With 0, a safe increase is chosen.
  keepTokens: false
  bumpRevisions: 0

# A PodMonitor and a PrometheusRule with the alert rules, for the Prometheus Operator.
podMonitor:
  enabled: false
  # The labels by which your Prometheus selects both.
  labels: {}
  # The rules cover all clusters that a Prometheus scrapes, so only one release needs them. Each release also gets two
  # rules about its own missing pods.
  rules: true

networkPolicy:
  enabled: false
  # The NetworkPolicy peers that may reach the client ports and the monitor. By default, these are the namespace's pods.
  clients:
    - podSelector: {}
  # Egress rules, for a namespace that denies outgoing traffic. They must cover the API server, the archive and the alert
  # receivers. If there are any, the chart adds rules for its own pods and for DNS on port 53.
  egress: []
