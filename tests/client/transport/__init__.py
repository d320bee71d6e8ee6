"""Tests of the client's connections and wire formats."""
