"""The import path that `Trust` had in earlier releases. Their programs and pickled clients refer to it."""

from vaultdb.net.tls import Trust, trust_of

__all__ = ["Trust", "trust_of"]
