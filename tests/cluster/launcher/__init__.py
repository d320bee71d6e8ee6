"""Tests of `vaultdb.cluster.launcher`."""
