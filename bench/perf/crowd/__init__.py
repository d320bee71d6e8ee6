"""Many clients that start at the same moment.

main.py     runs the crowds through two node failures, and prints the tables
clients.py  what each client does and checks
resume.py   watches that resume together, on VaultDB and on etcd
costs.py    the cost of one connection, watch and mirror
"""
