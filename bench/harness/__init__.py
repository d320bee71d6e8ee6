"""Starts clusters of real nodes, and injects faults into them.

Each cluster class extends the one above it, so all have the interface of LocalCluster. Use the first one that suffices.

    cluster.py      LocalCluster        on loopback, run by the launcher
    nodes.py        StandaloneCluster   each node is started by itself; nodes can join, and links can be cut
    hosts.py        HostCluster         each node is in its own network namespace (needs root)
    deployment.py   Deployment          set up and administered with `vaultdb` commands, as by an operator
    machines.py     MachineCluster      each host also has its own disk and clocks

encrypted.py has two variants for tests of key management. etcd.py and sentinel.py run etcd and Redis for comparison.

    builds.py                   selects the compiled build, the sources or another commit
    network.py, partition.py    cut links: with nftables, or without root through relays (redirect_ports.py)
    wire.py                     gives links a delay, a bandwidth and a loss rate
    lossy_proxy.py              drops replies to clients
    disks.py, strace.py         file systems that fill up or lose power; system calls that fail or stall
    wall_clock.py               shifts the wall clock of chosen processes
    isolation.py                namespaces that clean up after a campaign
    ports.py, connections.py    free ports; connections to hosts that may be down
    results.py, tables.py       the common options and output of campaigns; Markdown tables
"""
