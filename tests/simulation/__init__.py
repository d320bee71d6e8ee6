"""A whole cluster in one thread: the real driver and core of every node, in a world where one seed decides everything.

    python -m tests.simulation --seeds 1000                   many seeds, on all cores
    python -m tests.simulation --first 1000000                the same with read leases
    python -m tests.simulation --first 2000000                the same with the real gateway, state machine and cache
    python -m tests.simulation --minutes 10                   as many as fit
    python -m tests.simulation --first 42 --seeds 1 --trace   one seed, and all that happens in it
    python -m tests.simulation --bugs [PATTERN]               the planted bugs, each until it is found
    python -m tests.simulation --elections 300                what a leader's death costs, by round-trip time

    world, plan         time, chance, trace; what a seed draws
    network, snapshots  links and connections; the transfer of states
    disk, storage, api  twins of the log, of the storage process and of the api process
    node, pace          one member: the real driver and core inside the loop of consensus/process.py
    clients, history    load, and what it was answered; bench.checkers.linearizability judges that, too
    nemesis, ambushes   faults; faults at the worst moment
    lease_ambushes      faults at the worst moment for a read lease
    changes             changes of members and leaders
    observed, checkers  the promises of Raft, checked at every step
    leases              the promises of read leases; read_leases.pml is a model of them for Spin
    read_path           all kinds of commands and reads at a lease holder, with the real code in place of the twins
    liveness            what the healed cluster must do
    cluster, runner     one seed; many
    elections           how long writes wait when a leader dies
    bugs                what must be found; bugs/lease_rules.py lists the bugs for each rule of local reads

First everything is hostile; then all faults end, and the cluster must converge within bounded time.
"""
