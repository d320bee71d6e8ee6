"""Executes key commands, MULTI blocks and scripts atomically.

coordinator.py   the entry point: chooses between one state-machine command and optimistic execution
optimistic.py    reads the keys and executes the commands
commits.py       commits if nothing has changed, and otherwise retries
attempt.py       the state of one transaction in flight
buffer.py        the values that were read and the pending changes, on which key handlers run
"""
