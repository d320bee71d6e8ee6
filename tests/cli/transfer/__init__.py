"""Tests of `vaultdb.cli.transfer`."""
