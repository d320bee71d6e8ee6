"""The replicated state, as commands read and change it.

Start with `overlay`, which combines the stored state with the changes that are not written yet.

    write_buffer    the unwritten changes, in the order of their keys
    deadlines       the index of the times at which keys, leases and sessions expire
    recorded_time   the wall-clock time of each revision
"""
