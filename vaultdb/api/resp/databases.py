"""The numbered databases of SELECT.

Databases 0 to 2 contain all keys, and differ only in their read level. Each of the others contains the keys with one
prefix, which its clients never see (prefixing.py).
"""

from __future__ import annotations

from functools import cache

from vaultdb.api.resp.arguments import parse_integer
from vaultdb.api.resp.replies import CommandError
from vaultdb.runtime.logs import logger

SESSION_DATABASE, STALE_DATABASE = 1, 2
SHARED_DATABASES = (0, SESSION_DATABASE, STALE_DATABASE)
COMMON_PREFIX = b"__redis_db"
PREFIXES = tuple(b"" if number in SHARED_DATABASES else COMMON_PREFIX + b"%d__/" % number for number in range(16))
"""The key prefix of each database."""
_BY_PREFIX = {prefix: number for number, prefix in enumerate(PREFIXES) if prefix}


def parse_database(text: bytes) -> int:
    """Parse the number of a database. Raises CommandError."""
    number = parse_integer(text)
    if not 0 <= number < len(PREFIXES):
        raise CommandError("ERR DB index is out of range")
    return number


def database_of(key: bytes) -> int:
    """Return the database whose prefix a stored key has, or 0."""
    return _BY_PREFIX.get(key[: key.find(b"/") + 1], 0)


@cache
def warn_if_shared(database: int) -> None:
    """Log once that a collection is written in database 1 or 2, whose users may expect keys of their own."""
    if database in (SESSION_DATABASE, STALE_DATABASE):
        logger("api.redis").warning(
            "a client is writing collections in a database that shares its keys with database 0; use databases 3 to 15"
            " to keep applications apart",
            database=database,
        )
