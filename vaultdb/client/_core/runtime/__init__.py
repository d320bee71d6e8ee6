"""Fits the client into the program that uses it.

blocks.py                  the rules for `with` blocks, and for the objects that they provide
callbacks.py               calls the program's callbacks
interrupts.py              recognizes the exceptions and calls of signal handlers
retry_log.py               warnings about long waits and likely mistakes
background.py, event_loops.py, forks.py   support for threads, asyncio and fork
"""
