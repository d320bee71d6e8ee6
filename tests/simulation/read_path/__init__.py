"""The read path of a lease holder: the simulated cluster with the real gateway, state machine, cache and write sets.

The other seeds use small models of the api and of storage. These seeds have fewer kinds of faults, but all kinds of
commands and reads.

    loop       an event loop and clocks for the gateway, in simulated time
    node       a member with a gateway and a storage process
    states     the committed states, against which every answer is checked
    load       random commands and reads
    cluster    one seed: a series of episodes, each with one kind of fault
"""
