"""Requests become operations, and results become responses. Pure."""
