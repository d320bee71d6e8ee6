"""Measures whether latency and resource usage grow over time under a steady mix of workloads.

main.py     prepares the cluster, and samples its processes during the run
desk.py     the workload, which also checks its results
report.py   turns the samples into a table and a plot
"""
