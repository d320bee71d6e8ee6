"""Executes key commands, MULTI blocks and scripts atomically.

coordinator.py   the entry point: chooses between one state-machine command and optimistic execution
scheduler.py     queues and merges the writes of this node that share a key
tickets.py       takes turns with the other nodes
optimistic.py    reads the keys and executes the commands
commits.py       commits if nothing has changed, and otherwise retries
attempt.py       the state of one transaction in flight
execution.py     suspends an attempt while it waits for pages or for a time slice
buffer.py        the values that were read and the pending changes, on which key handlers run
pages.py         loads and caches the pages of collections, and encodes their changes
staging.py       replicates the pages of a large change in several commands
"""
