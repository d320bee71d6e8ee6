"""The order in which competing requests are served.

`turns` is the waiting line of transactions, and `waiters` has the blocked pops.
"""
