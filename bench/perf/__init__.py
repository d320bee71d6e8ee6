"""Benchmarks of throughput, latency and memory, one per module. docs/measurements/benchmarks.md has their results.

`python -m bench` lists them. ycsb/ is the one that `make bench` runs.
"""
