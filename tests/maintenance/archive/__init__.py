"""Tests of `vaultdb.maintenance.archive`."""
