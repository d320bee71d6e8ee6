"""Runs the Lua scripts of EVAL in a separate, confined process.

In the api process:

    script_store.py     stores the sources in the cluster, for EVALSHA
    process_client.py   starts the script process, and sends it jobs (jobs.py)

In the script process:

    process.py          the main program, which enforces the limits on time and memory
    executor.py         executes a job's commands on a buffer of its keys; flags.py parses a script's `#!lua` line
    sandbox.py          the Lua state; conversion.py converts values between Lua and replies
    prelude.lua         defines what a script can reach; the other .lua files are its libraries
"""
