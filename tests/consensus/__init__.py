"""Tests of the consensus driver and its parts, with real Raft cores and logs on a scripted network."""
