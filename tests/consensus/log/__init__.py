"""Tests of `vaultdb.consensus.log`."""
