"""A Kubernetes cluster for tests, in namespaces of its own. It needs root, and the programs of `make release-tools`.

cluster         starts the cluster, and runs commands in it
control_plane   the cluster's first process, which runs the real etcd, API server, controller manager and scheduler
kubelet         stands in for the kubelet and the container runtime
kubectl         emulates `kubectl exec`, `logs` and `port-forward`
network         stands in for the network plugin, kube-proxy and DNS
api             the client with which the stand-ins reach the API server

manifest.yaml and manifest-secure.yaml are the manifests of release 0.5.0, whose copies must keep working.
"""
