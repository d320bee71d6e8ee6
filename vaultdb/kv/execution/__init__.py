"""The implementation of each kind of command.

The state machine (kv/machine.py) calls these modules.

    transactions              commands that read before they write
    put_runs                  consecutive puts or appends, which are executed together
    tapes                     the numbers of appended entries
    page_table                the ownership and removal of the pages of collections
    pieces                    large transactions, which are replicated in several commands
    leases, expiry            keys with a limited lifetime
    deduplication, sessions   exactly-once writes
    budget                    limits on the work of all commands of one entry
"""
