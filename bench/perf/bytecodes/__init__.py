"""Counts the bytecodes of a put.

main.py    sends the puts, schedules the processes, and prints the counts
tracer.py  runs in the cluster's processes
"""
