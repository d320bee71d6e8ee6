"""A deterministic simulation of a whole cluster in one thread, with the real driver and Raft core on every node.

    python -m tests.simulation --seeds 1000                   run many seeds on all cores
    python -m tests.simulation --first 500000                 the same, with bursts of asynchronous writes
    python -m tests.simulation --first 1000000                the same, with read leases
    python -m tests.simulation --first 1500000                the same, with leases whose length changes at random
    python -m tests.simulation --first 2000000                the same, with the real gateway, state machine and cache
    python -m tests.simulation --first 3000000                the same, with sites, spares and leader priorities
    python -m tests.simulation --first 4000000                the same, with wrong or late names and broken links too
    python -m tests.simulation --first 4500000                founding, restore and recovery, with one lost disk
    python -m tests.simulation --first 4750000                read leases, with large frames that take long to arrive
    python -m tests.simulation --first 5000000                Redis transactions that wait, with a model of Raft
    python -m tests.simulation --minutes 10                   run as many seeds as fit in the time
    python -m tests.simulation --first 42 --seeds 1 --trace   run one seed, and print its full trace
    python -m tests.simulation --bugs [PATTERN]               plant each known bug, and run seeds until it is found
    python -m tests.simulation --elections 300                measure the failover time for several round-trip times

The seed determines everything in a run. Faults are injected first. They then stop, and the cluster must converge within
a time limit.

    world, plan         simulated time, randomness and the trace; the parameters that a seed selects
    network, snapshots  links and connections; snapshot transfers
    disk, storage, api  models of the log, the storage process and the api process
    node, pace          one member: the real driver and core, in a copy of the loop of consensus/process.py
    clients, history    the client load and its history, which bench.checkers.linearizability also checks
    nemesis, ambushes   random faults; targeted faults, injected at the worst moment
    lease_ambushes      targeted faults against read leases
    changes             membership changes and leadership transfers
    observed, checkers  Raft's safety properties, checked at every step
    leases              the safety properties of read leases; read_leases.pml models them for Spin
    queued_writes       bursts of asynchronous writes, and the checks of their order and delay
    read_path           all kinds of commands and reads at a lease holder, with the real code in place of the models
    transactions        Redis clients that pipeline, block, disconnect and lose their tokens, with the real api
    standby             automatic replacement and leader priorities, under long outages and flapping links
    links               exchanged addresses, late names, and the leader's decisions while single links are broken
    disk_loss           founding, restore and recovery with late nodes, and one disk that is wiped at any moment
    slow_links          large frames, behind which heartbeats wait
    real_logs           real log files in addition to the model, and requests while a minority stays down
    wake_ups            the check that a process never sleeps while it has work
    liveness            the checks that the cluster recovers after the faults stop
    cluster, runner     running one seed; running many
    elections           how long writes are blocked when a leader fails
    bugs                planted bugs that must be found; bugs/lease_rules.py lists them for each rule of local reads
"""
