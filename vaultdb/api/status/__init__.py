"""Describes this node and its cluster.

report.py          builds /status
metrics.py         converts that to /metrics
cluster_health.py  checks all members, for /cluster/health
host.py            monitors the disk, write latency, certificates and backups
"""
