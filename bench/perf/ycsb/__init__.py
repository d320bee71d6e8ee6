"""Runs the YCSB workloads on VaultDB, etcd, Redis and Valkey, or on two versions of VaultDB.

main.py runs the measurements that rows.py defines, on the stores that systems.py starts. report.py formats the
results.
"""
