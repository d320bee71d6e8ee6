"""The data model, as a state machine that does no I/O and reads no clock.

Start with `machine`, which applies committed entries. The other modules are its parts:

    commands, validation          the command format, and the checks before a proposal and after its commit
    effects, write_set            what a command reads and writes, and the keys that a proposal may change
    store, failures               the interface to storage, the results of commands, and their error codes
    transactions                  commands that read before they write
    tapes                         the numbers of appended entries
    pages, page_table             the stored form of collections, and the ownership and removal of their pages
    pieces                        large transactions, which are replicated in several commands
    leases, deadlines, expiry     keys with a limited lifetime
    deduplication, sessions       exactly-once writes
    put_runs                      consecutive puts or appends, which are executed together
    turns, waiters                the order in which competing transactions and blocked pops are served
    budget                        limits on the work of all commands of one entry
    state, write_buffer, rows     the stored state, the changes not yet written, and the formats of bookkeeping rows
    recorded_time                 the wall-clock time of each revision

`hashes` and `retention` define the encodings of Redis hashes and of retention rules, which are stored as values.
`parts` defines the form in which collections are exported.
"""
