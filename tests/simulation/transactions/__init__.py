"""Requests that wait: three nodes with the real Redis connections, tokens, executor, Lua, gate and state machine.

A single log replaces Raft, which the other seeds cover. The clients use only the Redis protocol, and the checks
look at their replies and at the committed log.

    loop       an event loop, clocks and random numbers that the seed determines
    scripts    the runners of the script process, whose scripts take simulated time
    node       the api and storage processes of one node, and its connection to the log
    clients    connections and their random commands
    checks     what each command has changed, and the rules that this must obey
    oracle     a sequential store, which must explain all replies and the final data
    cluster    one seed: clients, revocations and faults, after which nothing may be left
"""
