# Five nodes as a StatefulSet. docs/operating/containers.md says how to create the configuration that it mounts.
apiVersion: v1
kind: Service
metadata: {name: vaultdb, labels: {app: vaultdb}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # the nodes must find each other before they can serve
  selector: {app: vaultdb}
  ports:
    - {name: http, port: 11000}
    - {name: peers, port: 12000}
    - {name: native, port: 13000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: vaultdb}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: vaultdb}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: vaultdb}
spec:
  serviceName: vaultdb
  replicas: 5
  podManagementPolicy: Parallel  # the first start needs a majority at the same time
  selector: {matchLabels: {app: vaultdb}}
  template:
    metadata: {labels: {app: vaultdb}}
    spec:
      terminationGracePeriodSeconds: 30  # longer than `stop_deadline_ms` of the configuration
      securityContext: {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
      topologySpreadConstraints:  # With three machines or more, none has a majority of the nodes.
        - maxSkew: 1
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: {app: vaultdb}}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: vaultdb}}
      containers:
        - name: node
          image: vaultdb
          command: [sh, -c, 'exec vaultdb node --id "${HOSTNAME##*-}" --listen 0.0.0.0 --config /etc/vaultdb/production.toml']
          ports:
            - {name: http, containerPort: 11000}
            - {name: peers, containerPort: 12000}
            - {name: native, containerPort: 13000}
          startupProbe: {httpGet: {path: /health/live, port: http}, periodSeconds: 5, failureThreshold: 120}
          livenessProbe: {httpGet: {path: /health/live, port: http}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /health/ready, port: http}, periodSeconds: 5, timeoutSeconds: 5}
          resources: {requests: {cpu: "1", memory: 2Gi}, limits: {memory: 2Gi}}
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/vaultdb}
            - {name: configuration, mountPath: /etc/vaultdb}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: configuration, configMap: {name: vaultdb}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
