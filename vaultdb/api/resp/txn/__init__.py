"""Executes key commands, MULTI blocks and scripts atomically.

coordinator.py   the entry point: chooses between one state-machine command and optimistic execution
scheduler.py     queues and merges the writes of this node that share a key
batches.py       decides when merged commands are split again
tickets.py       takes turns with the other nodes, and holds keys against plain writes
optimistic.py    reads the keys and executes the commands
commits.py       commits if nothing has changed, and otherwise retries
attempt.py       the states of a transaction, and all transitions; jobs.py defines the outcomes of executing it
steps.py         divides the merged requests of a pipeline into the commands that commit them
execution.py     suspends an attempt while it waits for pages or for a time slice
permits.py       limits the number, duration and memory of executions that are not small
buffer.py        the values that were read and the pending changes, on which key handlers run
pages.py         loads and caches the pages of collections, and encodes their changes
staging.py       replicates the pages of a large change in several commands
scripts/         stores scripts, and has the script process run them
"""
