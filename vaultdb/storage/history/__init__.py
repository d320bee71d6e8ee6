"""Queries about earlier revisions, and the background jobs that maintain the retained changes.

    reader              chooses a search for each query, and runs it in slices; start here
    search              searches in the event history for a value, the versions of a key, or differences
    range_search        reconstructs a key range from the event history
    read_ahead          searches the event history once for many pages of a range
    retained_search     answers the same queries from the retained changes, which `key_history` reads
    states              builds the states of keys that these searches return
    change_search       lists the changes of a key range in order, from both sources
    time_search         finds the revision at a time of day
    clock_steps         decides whether a time of day is ambiguous, also for restores
    retention_worker    schedules `prune_job` and `purge_job`, copies the current values for new rules, and
                        rebuilds the index by revision

The rows themselves are written with the data, by db/event_history.py and db/retention.py.
"""
