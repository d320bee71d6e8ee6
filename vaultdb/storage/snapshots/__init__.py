"""Whole copies of the database, for snapshots, backups and recovery.

Its modules are:

    checkpoints     creates a checkpoint of the running database
    installation    replaces the database with a snapshot from a peer
    inspection      reads a backup, or any other database that is not in use
    replay          applies the log of a stopped node to a copy of its database
"""
