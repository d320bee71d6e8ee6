"""The confined process that runs the Lua scripts of EVAL. The api process's client for it is in txn/scripts.

process.py    the main program, which enforces the limits on time and memory
executor.py   executes a job's commands on a buffer of its keys; flags.py parses a script's `#!lua` line
look_ahead.py finds out which pages a script will ask for
sandbox.py    the Lua state; conversion.py converts values between Lua and replies
prelude.lua   defines what a script can reach; the other .lua files are its libraries
"""
