"""POST /append, and appends in transactions and batches, on every front end."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.frontends import FlaskFrontend, Frontend
from tests.api.http.test_contract import problem
from tests.api.http.test_write_contract import post, transact
from vaultdb import limits


def test_an_append_returns_its_key_and_number(frontend: Frontend) -> None:
    for number, prefix in ((1, "t/"), (2, "t/"), (1, "u/")):  # The second request uses a cached plan.
        reply = frontend.request("POST", f"/append?prefix={prefix}", body=b"\xff")
        assert (reply.json["key"], reply.json["number"]) == (f"{prefix}{number:020}", number)
        assert frontend.backends.data[reply.json["key"].encode()] == (b"\xff", int(reply.headers["etag"].strip('"')))
    replies = [frontend.request("POST", "/append?prefix=t/&ttl_ms=9000", {"Idempotency-Key": "a"}) for _ in range(2)]
    assert [(one.json["number"], "idempotent-replayed" in one.headers) for one in replies] == [(3, False), (3, True)]
    assert len(frontend.backends.data[b"t/%020d" % 3]) == 4
    assert transact(frontend, then=[{"append": "t/", "value": ""}, {"last": "t/"}])["results"] == [
        {"key": f"t/{4:020}", "number": 4, "revision": 5},
        {"key": "t/", "number": 4},
    ]


@pytest.mark.parametrize(
    ("target", "document", "cause"),
    [
        ("/append", None, '"prefix" is missing'),
        ("/append?prefix=", None, "prefix is empty"),
        ("/append?prefix=t&ttl_ms=0", None, "ttl_ms"),
        ("/append?prefix=t&lease=1", None, "lease"),
        ("/append?prefix=t&ack=queued", None, "ack"),
        ("/txn", {"then": [{"append": "t"}]}, "value"),
        ("/txn", {"then": [{"append": "t", "value": "", "lease": "1"}]}, "cannot be used with append"),
        ("/txn", {"then": [{"append": "t", "value": "", "ttl_ms": 0}]}, "ttl_ms"),
        ("/batch", {"operations": [{"append": "t", "value": "", "if_revision": 0}]}, "if_revision"),
        ("/batch", {"operations": [{"last": "t"}]}, "not in a batch"),
    ],
)
def test_errors_identify_the_bad_input(target: str, document: Any, cause: str) -> None:
    assert cause in problem(post(FlaskFrontend(), target, document), 400, "bad_request")


def test_a_prefix_that_leaves_no_room_is_too_large() -> None:
    reply = post(FlaskFrontend(), "/append?prefix=" + "p" * (limits.TAPE_PREFIX_BYTES_MAX + 1))
    assert "room for the entry number" in problem(reply, 413, "too_large")
