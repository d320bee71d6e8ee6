"""The name that `TokenSource` had in earlier releases. Their pickled clients refer to it."""

from vaultdb.net.tokens import TokenSource

Login = TokenSource
