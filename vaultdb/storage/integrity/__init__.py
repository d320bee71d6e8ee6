"""Detects damaged files and replicas that have diverged.

Its modules are:

    scrub           reads the whole database periodically, to verify its checksums
    digest          the hash of the replicated state
    state_hashes    computes that hash once an hour, at the same log index on every node
    retained        compares the retained changes of a restored database with those of a node
"""
