"""Tests of `vaultdb.cli`."""
