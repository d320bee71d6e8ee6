"""The api process's side of Lua scripts, and how they get their data. The process that runs them is in api/resp/lua.

store.py            stores the sources in the cluster, for EVALSHA
process_client.py   starts the script process, and sends it jobs (txn/jobs.py)
fetcher.py          supplies the keys and pages that a running script asks for
"""
