"""Watches: one reader of the history, and channels that share what it matched among all connections."""
