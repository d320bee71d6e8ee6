"""Tests of `vaultdb.cli.admin`."""
