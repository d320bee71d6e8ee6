"""Runs the transaction functions of `transact`.

transact.py                runs a transaction function until it commits; turns.py queues conflicting calls
holds.py                   keeps other writers from starving a transaction function
read_set.py, prefetch.py   the reads of a transaction function
scopes.py, unfinished.py   nested transaction functions, and work that escapes one
"""
