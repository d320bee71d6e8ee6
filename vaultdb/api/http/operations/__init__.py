"""Turns validated requests into commands, and results into responses, for both the views and the fast path.

reads.py, writes.py          reads and writes of keys
exports.py                   the elements of collections in a streamed scan
searches.py                  scans that are filtered by pattern and type
backlog.py                   the longest lists and the consumer groups with the most lag
transactions.py, batches.py  the JSON of transactions and batches
"""
