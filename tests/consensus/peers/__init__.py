"""Tests of `vaultdb.consensus.peers`."""
