"""SessionPool, which assigns the ids that make a write happen only once."""

from __future__ import annotations

import os
import threading

import pytest

from vaultdb import limits
from vaultdb.client._core.requests import WriteId
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.sending.sessions import Claim, SessionPool


def opened(names: SessionPool, session: str) -> WriteId:
    key = names.claim(Claim())
    assert isinstance(key, str)
    name = names.opened(key, session, Claim())
    assert isinstance(name, WriteId)
    return name


def claimed(names: SessionPool, count: int = 1) -> WriteId:
    name = names.claim(Claim(count))
    assert isinstance(name, WriteId)
    return name


def test_the_lowest_number_is_that_of_the_oldest_open_write() -> None:
    names = SessionPool("me")
    first = opened(names, "s")
    second, third = claimed(names), claimed(names, 10)
    names.release(Claim(id=second))
    assert claimed(names) == WriteId("s", 13, 1)
    names.release(Claim(id=first))
    assert claimed(names) == WriteId("s", 14, 3)
    names.release(Claim(id=third))
    assert claimed(names) == WriteId("s", 15, 13)


def test_a_slow_write_does_not_block_others() -> None:
    """Planted bug: the pool ignores the session window, so the node refuses the thousandth write after a slow one."""
    names = SessionPool("me")
    slow = opened(names, "s")
    for _ in range(limits.SESSION_WINDOW - 1):
        name = claimed(names)
        assert name.sequence - name.lowest < limits.SESSION_WINDOW
        names.release(Claim(id=name))
    assert opened(names, "t") == WriteId("t", 1, 1)
    names.release(Claim(id=slow))
    assert claimed(names).session == "s"


def test_concurrent_callers_open_one_session() -> None:
    names = SessionPool("me")
    keys = [names.claim(Claim()) for _ in range(3)]
    assert len(set(keys)) == 1
    assert [names.opened(str(key), "s", Claim()) for key in keys] == [
        WriteId("s", 1, 1),
        WriteId("s", 2, 1),
        WriteId("s", 3, 1),
    ]


def test_a_session_that_the_server_forgot_is_not_used_again() -> None:
    names = SessionPool("me")
    opened(names, "s")
    names.forget("s")
    assert opened(names, "t").session == "t"


def test_a_signal_handler_that_writes_gets_numbers_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the pool uses a Lock instead of an RLock, and deadlocks."""
    names = SessionPool("me")
    opened(names, "s")
    results: list[WriteId | str] = []
    apply_releases = names._apply_releases

    def interrupted() -> None:
        monkeypatch.setattr(names, "_apply_releases", apply_releases)
        key = names.claim(Claim())
        results.extend([key, names.opened(str(key), "own", Claim())])

    monkeypatch.setattr(names, "_apply_releases", interrupted)
    assert claimed(names) == WriteId("s", 2, 1)
    assert results[1] == WriteId("own", 1, 1)


def test_threads_never_get_the_same_number() -> None:
    names = SessionPool("me")
    found: list[WriteId] = []

    def claim() -> None:
        for _ in range(2_000):
            name = names.claim(Claim())
            while isinstance(name, str):  # If another thread stalls, the window fills up and a new session is needed.
                name = names.opened(name, f"session of {name}", Claim())
            found.append(name)
            names.release(Claim(id=name))

    threads = [threading.Thread(target=claim) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len({(name.session, name.sequence) for name in found}) == len(found) == 8_000


def test_a_fork_is_noticed() -> None:
    before = forks.process()
    child = os.fork()
    if child == 0:
        os._exit(forks.process() != before)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1
    assert forks.process() == before
