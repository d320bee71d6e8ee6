"""Fits the client into the program that uses it.

blocks.py                  the rules for `with` blocks, and for the objects that they provide
callbacks.py               calls the program's callbacks
retry_log.py               warnings about long waits and likely mistakes
tracing.py                 the log of attempts, and OpenTelemetry spans
threads.py, background.py, event_loops.py, forks.py   support for threads, asyncio and fork
"""
