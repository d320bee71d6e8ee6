"""Tests of `vaultdb.consensus.requests`."""
