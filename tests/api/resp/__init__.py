"""Tests of `vaultdb.api.resp`."""
