"""Describes this node and its cluster.

report.py          builds /status
metrics.py         converts that to /metrics
cluster_health.py  checks all members, for /cluster/health
member_probe.py    asks another member whether it is ready, for Sentinel
rejoined.py        checks a restarted node's connections, for /health/rejoined
host.py            monitors the disk, write latency, certificates and backups
loop_hook.py       times the iterations of the event loop
"""
