"""Tests of `vaultdb.consensus.members`."""
