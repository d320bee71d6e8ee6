"""Tests of `vaultdb.cli.data`."""
