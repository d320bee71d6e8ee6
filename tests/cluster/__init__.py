"""Tests of `vaultdb.cluster`."""
