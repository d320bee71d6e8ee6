"""Benchmarks and fault campaigns. `python -m bench` lists them, and `python -m bench NAME` runs one.

    __main__.py   the table of all names
    promises/     checks every promised figure with the other packages; test_cluster.sh runs it
    perf/         benchmarks of throughput, latency and memory
    faults/       campaigns that each inject one kind of fault and check a guarantee
    chaos/        the campaign that injects all kinds of faults at once
    software/     runs third-party Redis programs through faults, and measures their throughput
    scorecard/    runs the campaigns, and compares their results with the reliability targets
    publish.py    writes results to the pages in docs/measurements
    arm/          checks reads from shared memory on ARM, with a model and an emulator
    checkers/     verify recorded histories: linearizability, watches, leases and locks
    load/         load generators and clients
    harness/      clusters of real nodes, and the means to inject faults; the system tests use it too

To add a benchmark, write a module with a `main()` in perf/ or faults/, and add a line to the table in __main__.py.
"""
