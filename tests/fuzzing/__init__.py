"""Fuzz tests of all parsers. table.py collects the targets."""
