"""Measures how much one client's large requests delay another client's small ones.

main.py         starts the stores, times the small requests, and prints the table
workloads.py    the requests of each neighbour, for VaultDB, Redis and etcd
connection.py   sends prepared requests and checks their replies
"""
