"""Tests of `vaultdb.config`."""
