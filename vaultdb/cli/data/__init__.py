"""The commands that read and write keys through the Python client.

keys.py, elements.py       get, put, del, incr, scan and watch
tapes.py                   append, consumers and trim
history.py, retention.py   history, diff, revert and retention
txn.py                     txn, with its two input forms in txn_text.py and txn_json.py
bench.py                   bench, which runs workloads.py with load_generator.py
"""
