"""Whole copies of the database, for snapshots, backups and recovery.

Its modules are:

    checkpoints     creates a checkpoint of the running database
    installation    replaces the database with a snapshot from a peer
    inspection      reads a backup, or any other database that is not in use
    replay          applies a log to a database that is not in use, up to an index, a revision or a time
"""
