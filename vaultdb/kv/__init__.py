"""The data model, as a state machine that does no I/O and reads no clock.

Start with `machine`, which applies committed entries.

    commands, validation   the command format, and the checks before a proposal and after its commit
    effects, write_set     what a command reads and writes, and the keys that a proposal may change
    store, failures        the interface to storage, the results of commands, and their error codes
    execution              the implementation of each kind of command
    waiting                the order in which competing transactions and blocked pops are served
    state                  the replicated state, as commands read and change it
    encoding               the formats of stored and exported data
"""
