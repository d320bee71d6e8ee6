"""A lock and a leader election over plain HTTP, as any language can build them: from a lease and a transaction, with
the revision as fencing token.

The Python client has both built in; see examples/locks.py.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from examples.vault import Compacted, Refused, Value, Vault


class Lost(Exception):
    """The lock is not held, or no longer held. The operation that it guarded did not happen."""


class Lock:
    """An exclusive lock. Its owner loses it if the lock's lease is not renewed for `ttl_ms`."""

    def __init__(self, vault: Vault, name: str, owner: str, *, ttl_ms: int = 10_000) -> None:
        self.key = f"lock/{name}"
        self.owner = owner
        self.token = 0
        """The fencing token, which is greater than that of every earlier holder, or 0 if the lock was never held."""
        self._vault = vault
        self._ttl_ms = ttl_ms
        self._lease = ""
        self._sure_until = 0.0

    def acquire(self, *, within_s: float = 60.0) -> int:
        """Wait for the lock, take it, and return the fencing token. Raises TimeoutError, at most a few seconds late."""
        ends = time.monotonic() + within_s
        while not self.try_acquire():
            if not self._wait_until_free(ends):
                raise TimeoutError(f"{self.key} was not free within {within_s} s")
        return self.token

    def try_acquire(self) -> bool:
        """Take the lock if it is free, and return whether it was. Its key is deleted when the lease ends."""
        if self._vault.get(self.key) is not None:
            return False
        begun = time.monotonic()
        lease = self._vault.call("POST", "/lease", {"ttl_ms": self._ttl_ms})["lease"]
        try:
            answer = self._vault.txn(
                [{"key": self.key, "exists": False}],
                [{"put": self.key, "value": self.owner, "lease": lease}],
            )
        except Refused as refused:
            if refused.code == "lease_not_found":  # the lease expired before the transaction arrived
                return False
            raise
        if not answer["succeeded"]:
            self._revoke(lease)
            return False
        self._lease, self.token, self._sure_until = lease, answer["revision"], begun + self._ttl_ms / 1000
        return True

    @property
    def is_sure(self) -> bool:
        """Whether the lease is certainly still valid, assuming that this machine's clock runs at the leader's rate.

        Any amount of time may pass after this check, so only the fencing token makes an operation safe.
        """
        return time.monotonic() < self._sure_until

    def keep_alive(self) -> None:
        """Renew the lease, and check the key. Call this about every third of `ttl_ms`. Raises Lost."""
        begun = time.monotonic()
        try:
            self._vault.repeat("POST", f"/lease/{self._lease}/keepalive")
        except Refused as refused:
            raise Lost(f"{self.key}: the lease of {self.owner} is over: {refused}") from refused
        found = self._vault.get(self.key)
        if found is None or found.revision != self.token:
            self.release()
            raise Lost(f"{self.key} was deleted or overwritten")
        self._sure_until = begun + self._ttl_ms / 1000

    def put(self, key: str, text: str) -> int:
        """Set a key in a transaction that checks that this owner still holds the lock. Raises Lost."""
        answer = self._vault.txn([{"key": self.key, "revision": self.token}], [{"put": key, "value": text}])
        if not answer["succeeded"]:
            raise Lost(f"{self.key}: token {self.token} of {self.owner} is not the holder's any more")
        return int(answer["revision"])

    def release(self) -> None:
        """Release the lock at once. This only revokes the owner's lease, so it is harmless if another owner holds the
        lock.
        """
        self._sure_until = 0.0
        if self._lease:
            self._revoke(self._lease)

    def _revoke(self, lease: str) -> None:
        try:
            self._vault.repeat("DELETE", f"/lease/{lease}")
        except Refused as refused:
            if refused.code != "lease_not_found":
                raise

    def _wait_until_free(self, ends: float) -> bool:
        """Wait until the lock's key is deleted, or return False at the time `ends`. The watch starts at the revision of
        the read, so it misses nothing.
        """
        snapshot = self._vault.scan(key=self.key)
        if self.key not in snapshot.values:
            return True
        with contextlib.suppress(Compacted):  # the watch fell too far behind, so let the caller try again
            for event in self._vault.watch(snapshot.revision + 1, key=self.key):
                if event.changes.get(self.key, "held") is None:
                    return True
                if time.monotonic() > ends:  # checked at every progress event, at least every 5 s
                    return False
        return True


class FencedResource:
    """A resource outside VaultDB, such as a file or a device. It only has to remember the greatest fencing token."""

    def __init__(self) -> None:
        self.token = 0
        self.lines: list[str] = []

    def write(self, token: int, line: str) -> None:
        """Append the line, or raise Lost if a later holder has already written."""
        if token < self.token:
            raise Lost(f"token {token} came after {self.token}")
        self.token = token
        self.lines.append(line)


class Election:
    """A leader election: a lock whose value names the leader. Anyone can read or watch it."""

    def __init__(self, vault: Vault, name: str, candidate: str, *, ttl_ms: int = 10_000) -> None:
        self.lock = Lock(vault, f"election/{name}", candidate, ttl_ms=ttl_ms)
        self._vault = vault

    def leader(self) -> Value | None:
        """Return the leader's name, with its fencing token as the revision, or None if there is no leader."""
        return self._vault.get(self.lock.key)

    def follow(self) -> Iterator[tuple[str | None, int]]:
        """Yield the current leader (or None) and the revision since which it leads, and then every change."""
        key = self.lock.key
        while True:
            snapshot = self._vault.scan(key=key)
            value = snapshot.values.get(key)
            yield (value.text, value.revision) if value else (None, snapshot.revision)
            with contextlib.suppress(Compacted):
                for event in self._vault.watch(snapshot.revision + 1, key=key):
                    if key in event.changes:
                        yield event.changes[key], event.revision
