"""Tests of `vaultdb.consensus.snapshots`."""
