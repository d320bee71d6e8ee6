"""Tests of `vaultdb.maintenance`."""
