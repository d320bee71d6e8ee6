"""Tests of `vaultdb.demo`."""
