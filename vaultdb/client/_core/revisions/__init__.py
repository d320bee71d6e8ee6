"""Reads, retains and restores earlier revisions.

history.py, retention.py   reads of earlier revisions, and the rules for keeping them
revert.py                  restores a prefix to an earlier revision
"""
