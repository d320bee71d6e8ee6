"""Raft as a pure state machine: no I/O, no clock, no threads, no global randomness.

node.py                      RaftNode, the public interface; start here
state.py, messages.py        its inputs and outputs, and the messages between nodes
protocol.py                  terms, roles and the handling of each message
election.py                  the election timer and the rules for votes
replication.py, progress.py  log replication, and the leader's record of each peer
log.py                       the log, with recent entries in memory
reads.py                     ReadIndex, and the leader's lease
read_leases.py               read leases for followers and learners
lease_length.py              the length of leases, which grows while renewals are late
membership.py, changes.py    memberships, and when they may change
quorum.py                    majorities
"""
