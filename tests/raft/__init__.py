"""Tests of the Raft core in isolation.

test_paper.py has one test for each rule of the Raft paper. The `golden` directory holds the expected traces of small
clusters.
"""
