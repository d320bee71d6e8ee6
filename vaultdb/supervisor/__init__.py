"""The parent process of a node, which starts, monitors, restarts and stops its three processes.

It never opens a ZeroMQ context or RocksDB, because it forks again at every restart, and neither survives a fork. For
the same reason its only thread is the short-lived one that writes the record of starts.

    supervisor.py, entry_points.py             the main loop, and the programs that it runs
    processes.py, slot.py, signals.py          forking and reaping children
    policy.py, rebuild.py                      what happens after a child has exited
    ownership.py, identity.py                  the lock on the data directory, and safe process ids
    status.py, starts.py, restore_note.py      the files that the supervisor writes and reads
    usage.py, process_state.py                 what the kernel reports about a child
    memory.py, open_files.py                   resource limits
"""
