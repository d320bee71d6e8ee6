apiVersion: v2
name: vaultdb
description: A replicated key-value store, with TLS and tokens, that grows and heals by itself
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.30.0-0"  # for sidecar containers and `minDomains`
