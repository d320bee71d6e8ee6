"""Tokens, their rights, and the node as one token may use it."""
