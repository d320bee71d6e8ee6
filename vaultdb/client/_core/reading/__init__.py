"""Reads ranges of keys, and follows their changes.

ranges.py                  scans and watches
tapes.py                   reads a tape with a scan and then a watch, and deletes its old entries
freshness.py               the proofs from which a mirror knows its age
identity.py                notices that the cluster has been replaced, as by a restore
"""
