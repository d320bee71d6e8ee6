"""Contract tests of conditional writes, idempotency keys, transactions, batches, leases and sessions.

The tests run against Flask, the node's own HTTP server and a real process, each over the real state machine.
"""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from tests.api.conversation import Reply
from tests.api.described import ROUTES
from tests.api.frontends import Frontend, ServiceFrontend
from tests.api.http.test_contract import RAW, problem
from tests.api.server import ApiServer
from vaultdb import limits
from vaultdb.errors import Busy, Unavailable, Unknown


def post(frontend: Frontend, target: str, document: Any = None, headers: dict[str, str] | None = None) -> Reply:
    return frontend.request("POST", target, headers, b"" if document is None else json.dumps(document).encode())


def transact(frontend: Frontend, **fields: Any) -> Any:
    reply = post(frontend, "/txn", fields)
    assert reply.status == 200, reply
    return reply.json


class TestConditions:
    def test_if_match_writes_over_that_revision_only(self, frontend: Frontend) -> None:
        """Promise: If-Match is a compare-and-set. With an outdated revision, nothing changes and the response reports
        the current one.
        """
        frontend.request("PUT", "/key/k", body=b"1")
        reply = frontend.request("PUT", "/key/k", {"If-Match": '"1"'}, b"2")
        assert (reply.status, reply.body, reply.headers["etag"]) == (200, b'{"revision": 2}', '"2"')
        reply = frontend.request("PUT", "/key/k", {"If-Match": '"1"'}, b"3")
        assert "has revision 2" in problem(reply, 412, "precondition_failed")
        assert (reply.headers["etag"], reply.headers["vaultdb-revision"]) == ('"2"', "2")
        assert frontend.backends.data == {b"k": (b"2", 2)}

    @pytest.mark.parametrize(
        ("there", "name", "value", "status"),
        [
            (True, "If-Match", "*", 200),
            (True, "If-Match", '"7", "1"', 200),
            (True, "If-Match", '"1","abc" , "7"', 200),
            (True, "If-Match", '"7", W/"1"', 412),
            (True, "If-Match", '"7", "8"', 412),
            (False, "If-Match", '"7", "1"', 412),
            (False, "If-Match", "*", 412),
            (False, "If-Match", '"1"', 412),
            (True, "If-None-Match", "*", 412),
            (False, "If-None-Match", "*", 200),
            (True, "If-None-Match", '"1"', 412),
            (True, "If-None-Match", 'W/"1"', 412),
            (True, "If-None-Match", '"7", "1"', 412),
            (True, "If-None-Match", '"7"', 200),
            (False, "If-None-Match", '"1"', 200),
        ],
    )
    @pytest.mark.parametrize("method", ["PUT", "DELETE"])
    def test_every_condition(
        self, frontend: Frontend, method: str, there: bool, name: str, value: str, status: int
    ) -> None:
        """Promise: both headers mean what RFC 9110 says, for PUT and DELETE alike."""
        if there:
            frontend.request("PUT", "/key/k", body=b"old")
        before = dict(frontend.backends.data)
        reply = frontend.request(method, "/key/k", {name: value}, b"new" if method == "PUT" else b"")
        assert reply.status == status
        if status == 412:
            problem(reply, 412, "precondition_failed")
            assert frontend.backends.data == before
            assert reply.headers.get("etag") == ('"1"' if there else None)
            assert reply.headers["vaultdb-revision"] == str(frontend.backends.revision)
        elif method == "PUT":
            assert (frontend.backends.data[b"k"][0], reply.headers["etag"]) == (
                b"new",
                f'"{frontend.backends.revision}"',
            )
        else:
            assert (frontend.backends.data, reply.json["deleted"]) == ({}, int(there))

    def test_a_list_of_revisions_is_exactly_once(self, frontend: Frontend) -> None:
        """Promise: a retry gets the original response, although the key's revision has changed by then."""
        frontend.request("PUT", "/key/k", body=b"1")
        headers = {"If-Match": '"7", "1"', "Idempotency-Key": "a"}
        first = frontend.request("PUT", "/key/k", headers, b"2")
        again = frontend.request("PUT", "/key/k", headers, b"2")
        assert (first.status, again.status, again.headers["idempotent-replayed"]) == (200, 200, "true")
        assert (again.json, frontend.backends.data) == (first.json, {b"k": (b"2", first.json["revision"])})
        in_session = {"If-Match": '"7", "1"', "Vaultdb-Session": "aa; seq=1; lowest=1"}
        assert "one entity tag" in problem(frontend.request("PUT", "/key/k", in_session, b"3"), 400, "bad_request")

    def test_both_conditions_must_hold(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/key/k", body=b"1")
        both = {"If-Match": '"1"', "If-None-Match": '"1"'}
        problem(frontend.request("PUT", "/key/k", both, b"2"), 412, "precondition_failed")

    @pytest.mark.parametrize(
        ("name", "value", "phrase"),
        [
            ("If-Match", "1", "If-Match"),
            ("If-Match", '"abc"', "If-Match"),
            ("If-Match", '"0"', "If-Match"),
            ("If-Match", 'W/"1"', "W/ are not allowed"),
            ("If-Match", '"99999999999999999999"', "If-Match"),
            ("If-Match", '"9223372036854775808"', "If-Match"),
            ("If-Match", "", "If-Match"),
            ("If-None-Match", '*, "1"', "If-None-Match"),
            ("If-None-Match", ",".join(['"1"'] * 20), "If-None-Match"),
        ],
    )
    def test_conditions_that_can_never_hold_are_400(
        self, frontend: Frontend, name: str, value: str, phrase: str
    ) -> None:
        """Promise: a client that sends an invalid entity tag gets 400, instead of 412 forever."""
        assert phrase in problem(frontend.request("PUT", "/key/k", {name: value}, b"v"), 400, "bad_request")
        assert frontend.backends.data == {}

    def test_a_condition_needs_the_commit(self, frontend: Frontend) -> None:
        for headers in ({"If-Match": "*"}, {"Idempotency-Key": "a"}):
            reply = frontend.request("PUT", "/key/k?ack=queued", headers, b"v")
            assert "ack=queued" in problem(reply, 400, "bad_request")

    def test_conditions_keep_ttl(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/key/k?ttl_ms=1000", {"If-None-Match": "*"}, b"v")
        assert frontend.backends.data == {b"k": (b"v", 1, 1001, 0)}

    def test_the_state_machine_compares_not_the_api(self, frontend: Frontend) -> None:
        """Promise: the state machine evaluates the condition atomically with the write. Catches: the api reads,
        compares and then writes, so another write can intervene.
        """
        frontend.request("PUT", "/key/k", body=b"v")
        frontend.request("PUT", "/key/k", {"If-Match": '"1"'}, b"w")
        frontend.request("PUT", "/key/k", {"If-Match": '"1"'}, b"w")
        post(frontend, "/batch", {"operations": [{"put": "k", "value": "x", "if_revision": 2}]})
        assert (frontend.backends.reads, frontend.backends.linearizable_reads) == (0, 0)


class TestTimeToLive:
    def test_ttl_and_lease_of_plain_writes(self, frontend: Frontend) -> None:
        """Promise: `ttl_ms` is measured in log time from the write, and `lease` attaches the key to a lease. A put with
        neither makes the key permanent.
        """
        lease = post(frontend, "/lease", {"ttl_ms": 5000}).json["lease"]
        frontend.request("PUT", "/key/a?ttl_ms=1000", body=b"v")
        frontend.request("PUT", f"/key/b?lease={lease}", body=b"v")
        post(frontend, "/key?ttl_ms=50", {"c": "1", "d": "2"})
        held = {key: versioned[2:] for key, versioned in frontend.backends.data.items()}
        assert held == {b"a": (1001, 0), b"b": (0, int(lease, 16)), b"c": (51, 0), b"d": (51, 0)}
        frontend.request("PUT", "/key/a", body=b"v")
        assert len(frontend.backends.data[b"a"]) == 2

    def test_expired_keys_are_deleted_before_the_next_write(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/key/a?ttl_ms=1000", body=b"v")
        frontend.backends.clock_ms = 1000
        frontend.request("PUT", "/key/b", body=b"v")
        assert set(frontend.backends.data) == {b"a", b"b"}
        frontend.backends.clock_ms = 1001
        frontend.request("PUT", "/key/b", body=b"v")
        assert set(frontend.backends.data) == {b"b"}

    @pytest.mark.parametrize(
        ("method", "target", "status", "code", "phrase"),
        [
            ("PUT", "/key/k?ttl_ms=0", 400, "bad_request", "ttl_ms"),
            ("PUT", "/key/k?ttl_ms=-1", 400, "bad_request", "ttl_ms"),
            ("PUT", "/key/k?ttl_ms=1.5", 400, "bad_request", "ttl_ms"),
            ("PUT", f"/key/k?ttl_ms={limits.TTL_MS_MAX + 1}", 400, "bad_request", str(limits.TTL_MS_MAX)),
            ("PUT", "/key/k?ttl_ms=5&ttl_ms=6", 400, "bad_request", "given twice"),
            ("PUT", "/key/k?lease=", 400, "bad_request", "hexadecimal"),
            ("PUT", "/key/k?lease=0", 400, "bad_request", "hexadecimal"),
            ("PUT", "/key/k?lease=xyz", 400, "bad_request", "hexadecimal"),
            ("PUT", "/key/k?lease=8000000000000000", 400, "bad_request", "hexadecimal"),
            ("PUT", "/key/k?lease=1_0", 400, "bad_request", "hexadecimal"),
            ("PUT", "/key/k?lease=1&ttl_ms=1", 400, "bad_request", "cannot be combined"),
            ("PUT", "/key/k?lease=1", 404, "lease_not_found", "no such lease"),
            ("DELETE", "/key/k?ttl_ms=1", 400, "bad_request", 'the parameter "ttl_ms" is unknown'),
        ],
    )
    def test_refusals(self, frontend: Frontend, method: str, target: str, status: int, code: str, phrase: str) -> None:
        body = b"v" if method == "PUT" else b""
        assert phrase in problem(frontend.request(method, target, body=body), status, code)
        assert frontend.backends.data == {}

    def test_limits(self, frontend: Frontend) -> None:
        assert frontend.request("PUT", f"/key/k?ttl_ms={limits.TTL_MS_MAX}", body=b"v").status == 200


class TestTransactions:
    def test_then_or_else_as_one_revision(self, frontend: Frontend) -> None:
        """Promise: a transaction is atomic across keys. Each operation sees the earlier ones, and has its own
        result.
        """
        frontend.request("PUT", "/key/cash", body=b"100")
        done = transact(
            frontend,
            compare=[{"key": "cash", "revision": 1}, {"key": "order/1", "exists": False}],
            then=[
                {"put": "order/1", "value": "open"},
                {"increment": "cash", "by": -40, "min": 0},
                {"get": "order/1"},
                {"get": "none"},
                {"delete": "none"},
                {"delete": "cash"},
            ],
        )
        assert done == {
            "revision": 2,
            "succeeded": True,
            "results": [
                {"key": "order/1", "revision": 2},
                {"key": "cash", "value": 60, "revision": 2},
                {"key": "order/1", "value": "open", "revision": 2},
                {"key": "none", "value": None, "revision": 0},
                {"key": "none", "deleted": 0},
                {"key": "cash", "deleted": 1},
            ],
        }
        refused = transact(
            frontend,
            compare=[{"key": "cash", "exists": True}],
            then=[{"delete": "order/1"}],
            **{"else": [{"get": "cash"}]},
        )
        assert refused == {
            "revision": 2,
            "succeeded": False,
            "results": [{"key": "cash", "value": None, "revision": 0}],
        }
        assert frontend.backends.data == {b"order/1": (b"open", 2)}

    @pytest.mark.parametrize(
        ("compare", "holds"),
        [
            ({"revision": 1}, True),
            ({"revision": 1, "relation": "!="}, False),
            ({"revision": 2, "relation": "<"}, True),
            ({"revision": 0, "relation": ">"}, True),
            ({"value": "5"}, True),
            ({"value_base64": base64.b64encode(b"5").decode()}, True),
            ({"value": "6", "relation": "<"}, True),
            ({"value": "4", "relation": ">"}, True),
            ({"value": "5", "relation": "!="}, False),
            ({"exists": True}, True),
            ({"exists": False, "relation": "="}, False),
        ],
    )
    def test_comparisons(self, frontend: Frontend, compare: dict[str, Any], holds: bool) -> None:
        frontend.request("PUT", "/key/k", body=b"5")
        assert transact(frontend, compare=[{"key": "k", **compare}], then=[{"get": "k"}])["succeeded"] is holds

    def test_values_of_any_bytes(self, frontend: Frontend) -> None:
        """Promise: binary values are sent and returned in base64."""
        encoded = base64.b64encode(b"\x00\xff").decode()
        done = transact(frontend, then=[{"put": "k", "value_base64": encoded}, {"get": "k"}])
        assert frontend.backends.data == {b"k": (b"\x00\xff", 1)}
        assert done["results"][1] == {"key": "k", "value_base64": encoded, "revision": 1}

    def test_ttl_and_lease(self, frontend: Frontend) -> None:
        lease = post(frontend, "/lease", {"ttl_ms": 5000}).json["lease"]
        transact(frontend, then=[{"put": "a", "value": "", "ttl_ms": 10}, {"put": "b", "value": "", "lease": lease}])
        assert frontend.backends.data == {b"a": (b"", 1, 11, 0), b"b": (b"", 1, 0, int(lease, 16))}

    def test_a_failing_operation_fails_the_whole(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/key/n", body=b"5")
        reply = post(frontend, "/txn", {"then": [{"put": "a", "value": "1"}, {"increment": "n", "by": -6, "min": 0}]})
        problem(reply, 409, "out_of_range")
        assert reply.headers["vaultdb-revision"] == "1"
        reply = post(frontend, "/txn", {"then": [{"put": "a", "value": "x"}, {"increment": "a"}]})
        problem(reply, 409, "not_a_number")
        assert frontend.backends.data == {b"n": (b"5", 1)}

    @pytest.mark.parametrize(
        ("document", "code", "message", "about"),
        [
            (
                {"then": [{"increment": "position", "by": 50, "max": 300}, {"increment": "cash", "by": -50, "min": 0}]},
                "out_of_range",
                'then[1]: "cash" would be -10 (40 - 50), which is below the min of 0',
                {"operation": "then[1]", "key": "cash", "value": 40, "by": -50, "min": 0},
            ),
            (
                {"then": [{"increment": "position", "by": 150, "max": 300}, {"increment": "cash", "by": -9, "min": 0}]},
                "out_of_range",
                'then[0]: "position" would be 350 (200 + 150), which is above the max of 300',
                {"operation": "then[0]", "key": "position", "value": 200, "by": 150, "max": 300},
            ),
            (
                {"compare": [{"key": "cash", "exists": False}], "else": [{"get": "cash"}, {"increment": "name"}]},
                "not_a_number",
                'else[1]: the value of "name" is "ten", which is not a signed 64-bit integer',
                {"operation": "else[1]", "key": "name"},
            ),
            (
                {"then": [{"get": "cash"}, {"put": "a", "value": "", "lease": "AB"}]},
                "lease_not_found",
                "then[1]: there is no such lease (ab): it has expired, was revoked, or was never granted",
                {"operation": "then[1]", "key": "a", "lease": "ab"},
            ),
        ],
    )
    def test_the_failure_names_the_operation(
        self, frontend: Frontend, document: Any, code: str, message: str, about: dict[str, Any]
    ) -> None:
        """Promise: both people and programs can see which operation failed, such as a position limit or a cash check. A
        retry gets the same code.
        """
        post(frontend, "/key", {"cash": "40", "position": "200", "name": "ten"})
        named = {"Idempotency-Key": "order-1"}
        reply = post(frontend, "/txn", document, named)
        assert problem(reply, 404 if code == "lease_not_found" else 409, code) == message
        assert {name: reply.json.get(name) for name in about} == about
        again = post(frontend, "/txn", document, named)
        problem(again, reply.status, code)
        assert again.headers["idempotent-replayed"] == "true"

    @pytest.mark.parametrize(
        ("document", "phrases"),
        [
            ({"when": []}, ['the field "when" is unknown', "compare, then, else"]),
            ({"then": {}}, ['the field "then" is an object', "an array of objects"]),
            ({"then": [1]}, ["then[0] is a number"]),
            ({"then": [{}]}, ["then[0]: ", "this one has none"]),
            ({"then": [{"get": "a"}, {"get": "a", "put": "b"}]}, ["then[1]: ", "this one has put and get"]),
            ({"then": [{"put": "a"}]}, ["then[0]: ", "neither was given"]),
            ({"then": [{"put": "a", "value": "", "value_base64": ""}]}, ["both were given"]),
            (
                {"then": [{"put": "a", "value": 1}]},
                ['then[0]: the field "value" is a number; it must be a JSON string'],
            ),
            ({"then": [{"put": "a", "value_base64": "?"}]}, ['"value_base64"', "base64"]),
            ({"then": [{"put": "a", "value": "", "ttl_ms": 0}]}, ["ttl_ms is 0"]),
            ({"then": [{"put": "a", "value": "", "ttl_ms": 1.5}]}, ['"ttl_ms" is a number', "integer"]),
            ({"then": [{"put": "a", "value": "", "ttl_ms": 1, "lease": "1"}]}, ["cannot be combined"]),
            ({"then": [{"put": "a", "value": "", "lease": 1}]}, ['"lease" is a number']),
            ({"then": [{"put": "", "value": ""}]}, ["then[0]: the key is empty"]),
            ({"then": [{"get": "a", "by": 1}]}, ['the field "by" cannot be used with get']),
            ({"then": [{"get": "a", "if_revision": 1}]}, ['"if_revision" is unknown']),
            ({"then": [{"increment": "a", "by": "1"}]}, ['"by" is invalid']),
            ({"then": [{"increment": "a", "by": 2**63}]}, ['"by" is invalid', "64-bit"]),
            ({"then": [{"increment": "a", "by": True}]}, ['"by" is invalid']),
            ({"then": [{"increment": "a", "min": 5, "max": 4}]}, ["then[0]: ", "above"]),
            ({"then": [{"increment": "a", "min": None}]}, ['"min" is invalid']),
            ({"compare": [{"key": "a", "exists": True}]}, ["no operation"]),
            ({"compare": [{"exists": True}], "then": [{"get": "a"}]}, ['compare[0]: the field "key" is missing']),
            ({"compare": [{"key": "a"}], "then": [{"get": "a"}]}, ["compare[0]: ", "this one has none"]),
            ({"compare": [{"key": "a", "exists": 1}], "then": [{"get": "a"}]}, ['"exists" is a number']),
            ({"compare": [{"key": "a", "exists": True, "relation": "<"}], "then": [{"get": "a"}]}, ['must be "="']),
            ({"compare": [{"key": "a", "revision": 1, "relation": "=="}], "then": [{"get": "a"}]}, ["one of = != < >"]),
            ({"compare": [{"key": "a", "revision": -1}], "then": [{"get": "a"}]}, ["compare[0]: ", "revision"]),
            ({}, ["no operation"]),
            ([], ["the body is an array; it must be a JSON object"]),
        ],
    )
    def test_refusals_name_field_and_position(self, frontend: Frontend, document: Any, phrases: list[str]) -> None:
        """Promise: the error message says which field of which element is wrong."""
        detail = problem(post(frontend, "/txn", document), 400, "bad_request")
        assert all(phrase in detail for phrase in phrases), detail
        assert frontend.backends.proposals == 0

    @pytest.mark.parametrize(
        ("body", "phrase"),
        [
            (b"", "not JSON: it is empty; send a JSON object whose fields are compare, then, else"),
            (b"{", "not JSON"),
            (b'{"then": [{"get": "a"}', "not JSON: Expecting ',' delimiter"),
            (b'{"then": [{"get": "a"},]}', "not JSON: Expecting value"),
            (b'{"then": [{"get": "a"}]} x', "not JSON: Extra data"),
            (b'{"then": [], "then": []}', 'the field "then" is given twice'),
            (b'{"then": [{"get": "a", "get": "b"}]}', 'then[0]: the field "get" is given twice'),
            (b'{"then": [{"get": "\\ud800"}]}', "unpaired surrogate"),
            (b'{"then": [{"get": "\xff"}]}', "not UTF-8"),
            (b'{"then": [{"increment": "a", "by": 01}]}', "not JSON: Expecting ',' delimiter"),
            (b'{"then": [{"increment": "a", "by": NaN}]}', "integer"),
            (b'{"then": [{"increment": "a", "by": 1e3}]}', "integer"),
            (b'{"then": [{"increment": "a", "by": tru}]}', "not JSON"),
            (b'{"then": ' + b"[" * 1_000_000, "nested too deeply"),
            (b'{"then": [{"put": {}}]}', 'then[0]: the field "put" is an object'),
        ],
    )
    def test_invalid_json_is_refused(self, frontend: Frontend, body: bytes, phrase: str) -> None:
        assert phrase in problem(frontend.request("POST", "/txn", body=body), 400, "bad_request")

    def test_limits(self, frontend: Frontend) -> None:
        operations = [{"get": "k"}] * limits.COMMAND_OPERATIONS_MAX
        assert len(transact(frontend, then=operations)["results"]) == limits.COMMAND_OPERATIONS_MAX
        problem(post(frontend, "/txn", {"then": [*operations, {"get": "k"}]}), 413, "too_large")
        problem(post(frontend, "/txn", {"then": operations[1:], "else": operations[:2]}), 413, "too_large")
        value = "x" * (limits.VALUE_BYTES_MAX + 1)
        assert "then[0]: " in problem(
            post(frontend, "/txn", {"then": [{"put": "k", "value": value}]}), 413, "too_large"
        )
        large = [{"put": f"k{i}", "value": "x" * 1_000_000} for i in range(5)]
        problem(post(frontend, "/txn", {"then": large}), 413, "too_large")
        transact(frontend, then=large[:4])
        gets = [{"get": f"k{i % 4}"} for i in range(5)]
        problem(post(frontend, "/txn", {"then": gets}), 413, "answer_too_large")


class TestIncrement:
    def test_increment_changes_the_counter(self, frontend: Frontend) -> None:
        """Promise: without a body, the key is incremented by one. The response has the new value and its revision."""
        reply = post(frontend, "/key/n/increment")
        assert (reply.status, reply.json, reply.headers["etag"]) == (200, {"revision": 1, "value": 1}, '"1"')
        assert post(frontend, "/key/n/increment", {"by": -5}).json == {"revision": 2, "value": -4}
        assert post(frontend, "/key/n/increment", {}).json["value"] == -3
        assert frontend.backends.data == {b"n": (b"-3", 3)}

    def test_bounds_and_non_numbers_are_409(self, frontend: Frontend) -> None:
        problem(post(frontend, "/key/n/increment", {"by": 5, "max": 4}), 409, "out_of_range")
        reply = post(frontend, "/key/n/increment", {"by": -1, "min": 0})
        assert problem(reply, 409, "out_of_range") == '"n" would be -1 (0 - 1), which is below the min of 0'
        assert (reply.json["key"], reply.json["min"]) == ("n", 0)
        post(frontend, "/key/n/increment", {"by": 2**63 - 1})
        reply = post(frontend, "/key/n/increment")
        problem(reply, 409, "out_of_range")
        assert reply.headers["vaultdb-revision"] == "1"
        frontend.request("PUT", "/key/t", body=b"ten")
        problem(post(frontend, "/key/t/increment"), 409, "not_a_number")

    @pytest.mark.parametrize(("path", "key"), [("a/b", b"a/b"), ("increment", b"increment"), ("a%2F", b"a/")])
    def test_the_key_is_the_path_before_the_suffix(self, frontend: Frontend, path: str, key: bytes) -> None:
        assert post(frontend, f"/key/{path}/increment").status == 200
        assert set(frontend.backends.data) == {key}

    def test_other_methods_mean_a_key_of_that_name(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/key/a/increment", body=b"v")
        assert frontend.request("GET", "/key/a/increment").json == {"a/increment": "v"}
        assert (
            frontend.request("OPTIONS", "/key/a/increment").headers["allow"] == "DELETE, GET, HEAD, OPTIONS, POST, PUT"
        )

    @pytest.mark.parametrize(
        ("target", "body", "status", "phrase"),
        [
            ("/key/n/increment", b'{"from": 1}', 400, '"from" is unknown'),
            ("/key/n/increment", b"[]", 400, "must be a JSON object"),
            ("/key/n/increment", b'{"min": 2, "max": 1}', 400, "above"),
            ("/key/n/increment?by=1", b"", 400, 'the parameter "by" is unknown'),
            ("/key/n/increment?ack=queued", b"", 400, 'the parameter "ack" is unknown'),
            ("/key//increment", b"", 400, "the key is empty"),
            ("/key/%FF/increment", b"", 400, "not UTF-8"),
            ("/key/n/increment", b" " * (limits.SMALL_BODY_BYTES_MAX + 1), 413, str(limits.SMALL_BODY_BYTES_MAX)),
        ],
    )
    def test_refusals(self, frontend: Frontend, target: str, body: bytes, status: int, phrase: str) -> None:
        code = "too_large" if status == 413 else "bad_request"
        assert phrase in problem(frontend.request("POST", target, body=body), status, code)
        assert frontend.backends.proposals == 0


class TestRanges:
    def fill(self, frontend: Frontend) -> None:
        post(frontend, "/key", dict.fromkeys(("a", "b/1", "b/2", "b0", "c", "\u00e9"), ""))

    @pytest.mark.parametrize(
        ("query", "left"),
        [
            ("prefix=b/", ["a", "b0", "c", "\u00e9"]),
            ("prefix=", []),
            ("start=b&end=c", ["a", "c", "\u00e9"]),
            ("start=c", ["a", "b/1", "b/2", "b0"]),
            ("end=b0", ["b0", "c", "\u00e9"]),
            ("start=&end=", []),
            ("prefix=%C3", ["a", "b/1", "b/2", "b0", "c", "\u00e9"]),
            ("prefix=%C3%A9", ["a", "b/1", "b/2", "b0", "c"]),
        ],
    )
    def test_a_range_is_deleted_in_one_revision(self, frontend: Frontend, query: str, left: list[str]) -> None:
        self.fill(frontend)
        reply = frontend.request("DELETE", f"/keys?{query}")
        if query in ("start=&end=", "prefix=%C3"):
            problem(reply, 400, "bad_request")
            return
        assert {key.decode() for key in frontend.backends.data} == set(left)
        assert reply.json == {"revision": 2, "deleted": 6 - len(left), "more": False}

    def test_limit_and_more(self, frontend: Frontend) -> None:
        """Promise: a large range is deleted in steps, in key order, and the response says whether keys remain."""
        self.fill(frontend)
        assert frontend.request("DELETE", "/keys?prefix=&limit=2").json == {"revision": 2, "deleted": 2, "more": True}
        assert frontend.request("DELETE", "/keys?prefix=b&limit=2").json == {"revision": 3, "deleted": 2, "more": False}
        assert frontend.request("DELETE", "/keys?prefix=x").json == {"revision": 3, "deleted": 0, "more": False}
        assert set(frontend.backends.data) == {b"c", "\u00e9".encode()}

    @pytest.mark.parametrize(
        ("query", "phrase"),
        [
            ("", "no range was specified"),
            ("limit=5", "no range was specified"),
            ("prefix=a&start=b", "prefix cannot be combined"),
            ("start=b&end=a", "the range is empty"),
            ("start=b&end=b", "the range is empty"),
            ("prefix=%FF", 'the parameter "prefix" is not valid UTF-8'),
            ("prefix=a&limit=0", "limit"),
            (f"prefix=a&limit={limits.COMMAND_OPERATIONS_MAX + 1}", str(limits.COMMAND_OPERATIONS_MAX)),
            ("prefix=a&cursor=x", 'the parameter "cursor" is unknown'),
        ],
    )
    def test_refusals(self, frontend: Frontend, query: str, phrase: str) -> None:
        """Promise: a typo never deletes all keys."""
        self.fill(frontend)
        assert phrase in problem(frontend.request("DELETE", f"/keys?{query}"), 400, "bad_request")
        assert len(frontend.backends.data) == 6


class TestBatches:
    def test_each_operation_has_its_own_result(self, frontend: Frontend) -> None:
        """Promise: the operations are independent, each with its own revision and outcome. Catches: they share one
        revision.
        """
        frontend.request("PUT", "/key/bytes", body=b"\xff")
        operations = [
            {"put": "a", "value": "1"},
            {"put": "b", "value": "2", "ttl_ms": 1000},
            {"increment": "a", "by": 4},
            {"increment": "b", "max": 1},
            {"delete": "none"},
            {"put": "a", "value": "x", "if_revision": 1},
            {"delete": "b", "if_revision": 3},
            {"put": "new", "value": "", "if_revision": 0},
            {"increment": "a", "if_revision": 4},
            {"get": "none"},
            {"get": "bytes"},
            {"get": "bytes", "if_revision": 9},
        ]
        results = post(frontend, "/batch", {"operations": operations}).json["results"]
        details = [result.pop("detail", None) for result in results]
        assert 1 <= results[9].pop("store_revision") <= 7

        def at(place: int, key: str) -> dict[str, str]:
            return {"outcome": "rejected", "operation": f"operations[{place}]", "key": key}

        assert results == [
            {"status": 200, "revision": 2},
            {"status": 200, "revision": 3},
            {"status": 200, "revision": 4, "value": 5},
            {"status": 409, "code": "out_of_range", "value": 2, "by": 1, "max": 1, **at(3, "b")},
            {"status": 200, "revision": 4, "deleted": 0},
            {"status": 412, "code": "precondition_failed", "revision": 4, **at(5, "a")},
            {"status": 200, "revision": 5, "deleted": 1},
            {"status": 200, "revision": 6},
            {"status": 200, "revision": 7, "value": 6},
            {"status": 404, "code": "not_found", **at(9, "none")},
            {"status": 200, "value_base64": "/w==", "revision": 1},
            {"status": 412, "code": "precondition_failed", "revision": 1, **at(11, "bytes")},
        ]
        assert [detail is not None for detail in details] == [result["status"] != 200 for result in results]

    @pytest.mark.parametrize(
        ("failure", "status", "outcome"),
        [
            (Unknown("no answer came"), 504, "unknown"),
            (Unavailable("no leader"), 503, "rejected"),
            (Busy("full"), 429, "rejected"),
        ],
    )
    def test_failures_are_results(self, fake_frontend: Frontend, failure: Exception, status: int, outcome: str) -> None:
        """Promise: the batch returns 200. A write that may have taken effect has the outcome "unknown" in its
        result.
        """
        fake_frontend.backends.failure = failure  # type: ignore[assignment]
        reply = post(fake_frontend, "/batch", {"operations": [{"put": "a", "value": "1"}, {"get": "a"}]})
        assert reply.status == 200
        results = [(result["status"], result["outcome"], result["detail"]) for result in reply.json["results"]]
        assert results == [(status, outcome, str(failure))] * 2

    @pytest.mark.parametrize(
        ("document", "phrase"),
        [
            ({}, "the batch is empty"),
            ({"operations": []}, "the batch is empty"),
            ({"operation": []}, '"operation" is unknown'),
            ({"operations": [{"get": "a"}, {"get": ""}]}, "operations[1]: the key is empty"),
            ({"operations": [{"put": "a", "value": "", "if_revision": -1}]}, "operations[0]: if_revision is -1"),
            ({"operations": [{"put": "a", "value": "", "if_revision": "1"}]}, '"if_revision" is a string'),
            ({"operations": [{"if_revision": 1}]}, "this one has none"),
            ({"operations": [{"put": "a", "value": ""}, {"delete": "a", "value": ""}]}, "operations[1]: "),
        ],
    )
    def test_a_malformed_batch_does_nothing(self, frontend: Frontend, document: Any, phrase: str) -> None:
        assert phrase in problem(post(frontend, "/batch", document), 400, "bad_request")
        assert frontend.backends.proposals == 0

    def test_limits(self, frontend: Frontend) -> None:
        operations = [{"increment": "n"}] * limits.BATCH_OPERATIONS_MAX
        results = post(frontend, "/batch", {"operations": operations}).json["results"]
        assert [result["value"] for result in results] == list(range(1, limits.BATCH_OPERATIONS_MAX + 1))
        assert "operations" in problem(
            post(frontend, "/batch", {"operations": [*operations, {"get": "n"}]}), 413, "too_large"
        )

    def test_the_answer_is_bounded(self, frontend: Frontend) -> None:
        """Promise: gets beyond BATCH_ANSWER_BYTES_MAX fail with 413, and the other operations succeed."""
        frontend.request("PUT", "/key/k", body=b"x" * limits.VALUE_BYTES_MAX)
        operations = [{"get": "k"}] * 9 + [{"put": "other", "value": ""}]
        results = post(frontend, "/batch", {"operations": operations}).json["results"]
        assert [result["status"] for result in results] == [200] * 7 + [413] * 2 + [200]

    def test_a_write_is_reported_as_done_when_gets_have_filled_the_response(self, frontend: Frontend) -> None:
        """Promise: a committed write is never reported as rejected. Planted bug: write results count against the size
        limit for values, so the put and the increment are executed but reported as 413.
        """
        rest = limits.BATCH_ANSWER_BYTES_MAX - 7 * (limits.VALUE_BYTES_MAX + 256) - 256 - 100
        frontend.request("PUT", "/key/k", body=b"x" * limits.VALUE_BYTES_MAX)
        frontend.request("PUT", "/key/rest", body=b"x" * rest)
        operations = [{"get": "k"}] * 7 + [{"get": "rest"}, {"put": "a", "value": "1"}, {"increment": "n", "by": 5}]
        results = post(frontend, "/batch", {"operations": operations}, {"Idempotency-Key": "b"}).json["results"]
        assert [result["status"] for result in results] == [200] * 10
        assert (frontend.backends.data[b"a"][0], frontend.backends.data[b"n"][0]) == (b"1", b"5")


def opened(frontend: Frontend, ttl_ms: int = 10_000) -> str:
    reply = post(frontend, "/session", {"ttl_ms": ttl_ms})
    assert reply.status == 201
    session: str = reply.json["session"]
    return session


class TestExactlyOnce:
    REQUESTS: tuple[tuple[str, str, dict[str, str], bytes], ...] = (
        ("PUT", "/key/k", {"If-Match": "*"}, b"v"),
        ("PUT", "/key/k?ttl_ms=1000", {}, b"v"),
        ("PUT", "/key/k", {}, b"v"),
        ("DELETE", "/key/k", {}, b""),
        ("POST", "/key", {}, b'{"k": "1"}'),
        ("POST", "/key/n/increment", {}, b""),
        ("POST", "/txn", {}, b'{"then": [{"increment": "n"}, {"get": "k"}]}'),
        ("DELETE", "/keys?prefix=k", {}, b""),
        ("POST", "/lease", {}, b'{"ttl_ms": 5000}'),
        ("POST", "/session", {}, b'{"ttl_ms": 10000}'),
        ("POST", "/batch", {}, b'{"operations": [{"increment": "n"}]}'),
    )

    @pytest.mark.parametrize("name", ["Idempotency-Key", "Vaultdb-Session"])
    @pytest.mark.parametrize(("method", "target", "headers", "body"), REQUESTS)
    def test_a_retry_gets_the_first_answer(
        self, frontend: Frontend, method: str, target: str, headers: dict[str, str], body: bytes, name: str
    ) -> None:
        """Promise: a retry is not executed again. It gets the original response, with a header that marks it as
        replayed.
        """
        frontend.request("PUT", "/key/k", body=b"before")
        value = "order-1" if name == "Idempotency-Key" else f"{opened(frontend)}; seq=1; lowest=1"
        named = {**headers, name: value}
        first = frontend.request(method, target, named, body)
        assert first.status in (200, 201), first
        assert "idempotent-replayed" not in first.headers
        frontend.request("PUT", "/key/other", body=b"meanwhile")
        revision, data = frontend.backends.revision, dict(frontend.backends.data)
        again = frontend.request(method, target, named, body)
        assert (frontend.backends.revision, frontend.backends.data) == (revision, data)
        if target == "/batch":
            assert again.json["results"] == [{**first.json["results"][0], "replayed": True}]
        else:
            assert again.headers.pop("idempotent-replayed") == "true"
            assert (again.status, again.stable_headers, again.body) == (first.status, first.stable_headers, first.body)

    def test_a_refusal_is_replayed_too(self, frontend: Frontend) -> None:
        """Promise: a compare-and-set that failed also fails when it is retried, even if it would succeed now."""
        frontend.request("PUT", "/key/k", body=b"1")
        named = {"If-Match": '"2"', "Idempotency-Key": "cas"}
        problem(frontend.request("PUT", "/key/k", named, b"2"), 412, "precondition_failed")
        frontend.request("PUT", "/key/k", body=b"x" * limits.VALUE_BYTES_MAX)
        again = frontend.request("PUT", "/key/k", named, b"2")
        problem(again, 412, "precondition_failed")
        assert (again.headers["etag"], again.headers["idempotent-replayed"]) == ('"1"', "true")
        named = {"Idempotency-Key": "n"}
        problem(post(frontend, "/key/n/increment", {"min": 5}, named), 409, "out_of_range")
        again = post(frontend, "/key/n/increment", {"min": 5}, named)
        problem(again, 409, "out_of_range")
        assert again.headers["idempotent-replayed"] == "true"

    def test_a_failed_condition_over_a_large_value_is_412(self, frontend: Frontend) -> None:
        """Promise: the size of the existing value does not matter. Catches: a result that includes that value."""
        frontend.request("PUT", "/key/k", body=b"x" * limits.VALUE_BYTES_MAX)
        reply = frontend.request("PUT", "/key/k", {"If-None-Match": "*", "Idempotency-Key": "a"}, b"")
        problem(reply, 412, "precondition_failed")
        assert reply.headers["etag"] == '"1"'

    @pytest.mark.parametrize("name", ["Idempotency-Key", "Vaultdb-Session"])
    @pytest.mark.parametrize(
        ("method", "target", "headers", "body"),
        [
            ("PUT", "/key/k", {}, b"other"),
            ("PUT", "/key/other", {}, b"v"),
            ("PUT", "/key/k?ttl_ms=5", {}, b"v"),
            ("PUT", "/key/k", {"If-None-Match": "*"}, b"v"),
            ("DELETE", "/key/k", {}, b""),
        ],
    )
    def test_reusing_an_idempotency_key_for_another_write_is_422(
        self, frontend: Frontend, method: str, target: str, headers: dict[str, str], body: bytes, name: str
    ) -> None:
        """Promise: an idempotency key identifies one command, including its value, conditions and TTL. Catches: a
        fingerprint that omits the value.
        """
        value = "order-1" if name == "Idempotency-Key" else f"{opened(frontend)}; seq=1; lowest=1"
        frontend.request("PUT", "/key/k", {name: value}, b"v")
        before = dict(frontend.backends.data)
        problem(frontend.request(method, target, {**headers, name: value}, body), 422, "idempotency_mismatch")
        assert frontend.backends.data == before

    def test_a_retry_gets_the_same_generated_lease_id(self, frontend: Frontend) -> None:
        """Promise: a retry of POST /lease gets the same lease id, or 422 if its TTL differs. Without an idempotency
        key, each request creates a new lease.
        """
        named = {"Idempotency-Key": "lease-1"}
        lease = post(frontend, "/lease", {"ttl_ms": 5000}, named).json["lease"]
        assert post(frontend, "/lease", {"ttl_ms": 5000}, named).json["lease"] == lease
        problem(post(frontend, "/lease", {"ttl_ms": 6000}, named), 422, "idempotency_mismatch")
        others = {post(frontend, "/lease", {"ttl_ms": 5000}).json["lease"] for _ in range(5)}
        assert len(others | {lease}) == 6

    def test_a_batch_gives_its_operations_idempotency_keys(self, frontend: Frontend) -> None:
        """Promise: each operation of a batch is executed once. It is identified by its position, together with the
        idempotency key or the sequence number.
        """
        operations = [{"increment": "n"}, {"get": "n"}, {"increment": "n"}]
        for named in ({"Idempotency-Key": "b"}, {"Vaultdb-Session": f"{opened(frontend)}; seq=5; lowest=5"}):
            before = len(frontend.backends.data) and int(frontend.backends.data[b"n"][0])
            for _ in range(2):
                results = post(frontend, "/batch", {"operations": operations}, named).json["results"]
                assert [results[0]["value"], results[2]["value"]] == [before + 1, before + 2]
            assert "replayed" in results[0]
        changed = [{"increment": "n", "by": 2}, *operations[1:]]
        results = post(frontend, "/batch", {"operations": changed}, {"Idempotency-Key": "b"}).json["results"]
        assert [result["status"] for result in results] == [422, 200, 200]

    def test_idempotency_keys_of_batch_operations_never_collide_with_others(self, frontend: Frontend) -> None:
        """Promise: a write with its own idempotency key is executed. Planted bug: a batch operation is identified as
        "<key>/<position>", so a client that uses such a key gets an old response and its write is lost.
        """
        batch = {"operations": [{"get": "n"}, {"increment": "n"}]}
        assert post(frontend, "/batch", batch, {"Idempotency-Key": "o"}).json["results"][1]["value"] == 1
        reply = post(frontend, "/key/n/increment", None, {"Idempotency-Key": "o/1"})
        assert reply.json["value"] == 2
        assert "idempotent-replayed" not in reply.headers

    @pytest.mark.parametrize(
        ("headers", "phrase"),
        [
            ({"Idempotency-Key": ""}, "Idempotency-Key"),
            ({"Idempotency-Key": "a b"}, "printable ASCII"),
            ({"Idempotency-Key": "a,b"}, "comma"),
            ({"Vaultdb-Session": "ab; seq=1; lowest=1,ab; seq=2; lowest=1"}, "Vaultdb-Session"),
            ({"Idempotency-Key": "\u00e9"}, "printable ASCII"),
            ({"Idempotency-Key": "k" * 256}, "255"),
            ({"Idempotency-Key": "k", "Vaultdb-Session": "ab; seq=1; lowest=1"}, "cannot be combined"),
            ({"Vaultdb-Session": "ab"}, "Vaultdb-Session"),
            ({"Vaultdb-Session": "ab; seq=1"}, "lowest"),
            ({"Vaultdb-Session": "ab; lowest=1; seq=1"}, "seq="),
            ({"Vaultdb-Session": "xy; seq=1; lowest=1"}, "Vaultdb-Session"),
            ({"Vaultdb-Session": "abc; seq=1; lowest=1"}, "hexadecimal"),
            ({"Vaultdb-Session": f"{'ab' * 65}; seq=1; lowest=1"}, "2 to 128"),
            ({"Vaultdb-Session": "ab; seq=0; lowest=0"}, "session's sequence number is 0"),
            ({"Vaultdb-Session": "ab; seq=1; lowest=0"}, '("lowest") is 0'),
            ({"Vaultdb-Session": "ab; seq=1; lowest=2"}, '("lowest") is 2'),
            ({"Vaultdb-Session": "ab; seq=9999999999999999999; lowest=1"}, "seq"),
        ],
    )
    def test_malformed_idempotency_keys_are_400(self, frontend: Frontend, headers: dict[str, str], phrase: str) -> None:
        if not all(value.isascii() for value in headers.values()) and not isinstance(frontend, ServiceFrontend):
            headers = {name: value.encode().decode("latin-1") for name, value in headers.items()}
        for method, target in (("PUT", "/key/k"), ("POST", "/batch"), ("POST", "/txn")):
            body = {"PUT": b"v", "POST": b'{"operations": [{"delete": "a"}]}'}[method]
            assert phrase in problem(frontend.request(method, target, headers, body), 400, "bad_request")
        assert frontend.backends.proposals == 0

    def test_the_longest_key(self, frontend: Frontend) -> None:
        assert frontend.request("PUT", "/key/k", {"Idempotency-Key": "k" * 255}, b"v").status == 200
        reply = post(frontend, "/batch", {"operations": [{"delete": "a"}]}, {"Idempotency-Key": "k" * 254})
        assert "254 characters; the limit for this write is 253" in problem(reply, 400, "bad_request")
        assert post(frontend, "/batch", {"operations": [{"delete": "a"}]}, {"Idempotency-Key": "k" * 253}).status == 200

    @pytest.mark.system
    @pytest.mark.parametrize("target", ["PUT /key/k", "POST /batch"])
    def test_a_header_line_sent_twice_is_400(self, server: ApiServer, target: str) -> None:
        """Promise: a proxy that adds its own idempotency key is detected. Planted bug: both lines are joined into one
        key, "a,b".
        """
        lines = [f"{target} HTTP/1.1", "Host: x", "Content-Length: 1", "Connection: close"]
        with server.connect() as connection:
            connection.sendall("\r\n".join([*lines, "Idempotency-Key: a", "Idempotency-Key: b", "", "v"]).encode())
            answer = connection.makefile("rb").read()
        assert answer.startswith(b"HTTP/1.1 400 "), answer
        assert b"Idempotency-Key" in answer

    def test_writes_outside_the_window_or_in_a_closed_session_are_refused(self, frontend: Frontend) -> None:
        """Promise: a write is rejected if its sequence number is below `lowest` or beyond the window, or if its session
        is closed.
        """
        session = opened(frontend)
        write = ("PUT", "/key/k")
        assert frontend.request(*write, {"Vaultdb-Session": f"{session}; seq=3; lowest=3"}, b"v").status == 200
        problem(
            frontend.request(*write, {"Vaultdb-Session": f"{session}; seq=2; lowest=2"}, b"v"), 409, "sequence_not_open"
        )
        above = f"{session}; seq={3 + limits.SESSION_WINDOW}; lowest=3"
        problem(frontend.request(*write, {"Vaultdb-Session": above}, b"v"), 409, "sequence_not_open")
        assert frontend.request("DELETE", f"/session/{session}").status == 200
        reply = frontend.request(*write, {"Vaultdb-Session": f"{session}; seq=4; lowest=3"}, b"v")
        problem(reply, 410, "session_not_found")


class TestTooMuchAtOnce:
    def test_exceeding_the_work_limit_is_a_retryable_error(
        self, frontend: Frontend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Promise: a write that exceeds the work limit of its log entry gets a temporary error, as it would without a
        leader. A retry with the same idempotency key is executed. Catches: a 400, or storing the error as the result.
        """
        frontend.request("PUT", "/key/k", body=b"v")
        name = {"Idempotency-Key": "a"}
        with monkeypatch.context() as patch:
            patch.setattr(limits, "ENTRY_REMOVALS_MAX", 1)
            reply = frontend.request("DELETE", "/keys?prefix=k", name)
            assert "send it again" in problem(reply, 503, "too_much_at_once")
            assert (reply.headers["retry-after"], reply.headers["vaultdb-revision"]) == ("1", "1")
        reply = frontend.request("DELETE", "/keys?prefix=k", name)
        assert (reply.status, reply.json["deleted"]) == (200, 1)
        assert "idempotent-replayed" not in reply.headers


class TestLeasesAndSessions:
    def test_lease_lifecycle(self, frontend: Frontend) -> None:
        """Promise: a lease can be granted, kept alive, and revoked together with its keys. After that it is not
        found.
        """
        reply = post(frontend, "/lease", {"ttl_ms": 5000})
        lease = reply.json["lease"]
        assert (reply.status, reply.json) == (201, {"lease": lease, "ttl_ms": 5000, "revision": 0})
        assert reply.headers["location"] == f"/lease/{lease}"
        post(frontend, f"/key?lease={lease}", {"a": "", "b": ""})
        assert post(frontend, f"/lease/{lease}/keepalive").json == {"lease": lease, "ttl_ms": 5000, "revision": 1}
        revoked = frontend.request("DELETE", f"/lease/{lease}")
        assert (revoked.status, revoked.json) == (200, {"lease": lease, "deleted": 2, "revision": 2})
        assert frontend.backends.data == {}
        for method, target in (("POST", f"/lease/{lease}/keepalive"), ("DELETE", f"/lease/{lease}")):
            problem(frontend.request(method, target), 404, "lease_not_found")

    def test_an_expired_lease_deletes_its_keys(self, frontend: Frontend) -> None:
        lease = post(frontend, "/lease", {"ttl_ms": 5000}).json["lease"]
        frontend.request("PUT", f"/key/a?lease={lease}", body=b"")
        frontend.backends.clock_ms = 4000
        post(frontend, f"/lease/{lease}/keepalive")
        frontend.backends.clock_ms = 8999
        frontend.request("DELETE", "/key/none")
        assert set(frontend.backends.data) == {b"a"}
        frontend.backends.clock_ms = 9001
        frontend.request("DELETE", "/key/none")
        assert frontend.backends.data == {}

    def test_session_lifecycle(self, frontend: Frontend) -> None:
        reply = post(frontend, "/session", {"ttl_ms": 10_000})
        session = reply.json["session"]
        assert (reply.status, reply.json) == (201, {"session": session, "ttl_ms": 10_000, "revision": 0})
        assert (len(bytes.fromhex(session)), reply.headers["location"]) == (16, f"/session/{session}")
        assert post(frontend, f"/session/{session}/keepalive").json == {"session": session, "revision": 0}
        assert frontend.request("DELETE", f"/session/{session}").json == {"session": session, "revision": 0}
        for method, target in (("POST", f"/session/{session}/keepalive"), ("DELETE", f"/session/{session}")):
            problem(frontend.request(method, target), 410, "session_not_found")

    @pytest.mark.parametrize(
        ("method", "target", "body", "phrase"),
        [
            ("POST", "/lease", b"", "not JSON"),
            ("POST", "/lease", b"{}", '"ttl_ms" is missing'),
            ("POST", "/lease", b'{"ttl_ms": "5"}', '"ttl_ms" is a string'),
            ("POST", "/lease", b'{"ttl_ms": 0}', "ttl_ms is 0"),
            ("POST", "/lease", b'{"ttl_ms": 5, "id": 1}', '"id" is unknown'),
            ("POST", "/lease?ttl_ms=5", b"", 'the parameter "ttl_ms" is unknown'),
            ("POST", "/lease/xyz/keepalive", b"", "hexadecimal"),
            ("POST", "/lease/1/keepalive", b"{}", "no body"),
            ("DELETE", "/lease/0", b"", "hexadecimal"),
            ("POST", "/session", b'{"ttl_ms": 9999}', str(limits.SESSION_TTL_MS_MIN)),
            ("POST", "/session", b'{"ttl_ms": 86400001}', str(limits.SESSION_TTL_MS_MAX)),
            ("DELETE", "/session/abc", b"", "hexadecimal"),
            ("DELETE", "/session/%C3%A9", b"", "hexadecimal"),
        ],
    )
    def test_refusals(self, frontend: Frontend, method: str, target: str, body: bytes, phrase: str) -> None:
        assert phrase in problem(frontend.request(method, target, body=body), 400, "bad_request")
        assert frontend.backends.proposals == 0


class TestRoutes:
    @pytest.mark.parametrize(
        ("target", "allowed"),
        [
            ("/txn", "OPTIONS, POST"),
            ("/batch", "OPTIONS, POST"),
            ("/lease", "OPTIONS, POST"),
            ("/lease/1", "DELETE, OPTIONS"),
            ("/lease/1/keepalive", "OPTIONS, POST"),
            ("/session", "OPTIONS, POST"),
            ("/session/ab", "DELETE, OPTIONS"),
            ("/session/ab/keepalive", "OPTIONS, POST"),
            ("/key/k/increment", "DELETE, GET, HEAD, OPTIONS, POST, PUT"),
            ("/key/k", "DELETE, GET, HEAD, OPTIONS, PUT"),
        ],
    )
    def test_methods(self, frontend: Frontend, target: str, allowed: str) -> None:
        """Promise: an unsupported method gets 405 with the allowed methods, which OPTIONS also lists."""
        for method in {"PATCH", "HEAD", "GET", "DELETE", "POST", "PUT"} - set(allowed.split(", ")):
            reply = frontend.request(method, target)
            assert (reply.status, reply.headers["allow"]) == (405, allowed), method
        reply = frontend.request("OPTIONS", target)
        assert (reply.status, reply.body, reply.stable_headers) == (204, b"", {"allow": allowed, "vaultdb-api": "1"})

    @pytest.mark.parametrize(
        "target", ["/txn/", "/lease/", "/lease/1/", "/lease/1/2", "/lease//keepalive", "/leases", "/session/a/b/c"]
    )
    def test_other_paths_are_404(self, frontend: Frontend, target: str) -> None:
        for method in ("POST", "DELETE"):
            problem(frontend.request(method, target), 404, "not_found")

    def test_the_index_lists_every_route(self, fake_frontend: Frontend) -> None:
        """Promise: the index page and OPTIONS list the same methods."""
        listed = {route["path"]: route["methods"] for route in fake_frontend.request("GET", "/").json["routes"]}
        assert all(route.method in listed[route.path] for route in ROUTES)
        for path, methods in listed.items():
            target = path.replace("<key>", "k").replace("<id>", "1")
            assert fake_frontend.request("OPTIONS", target).headers["allow"] == ", ".join(methods), path

    def test_cross_origin_requests_cannot_write(self, frontend: Frontend) -> None:
        for method, target, _, body in TestExactlyOnce.REQUESTS:
            reply = frontend.request(method, target, {"Origin": "http://elsewhere.example"}, body)
            problem(reply, 403, "forbidden")
        assert frontend.backends.proposals == 0


def test_bytes_round_trip(fake_frontend: Frontend) -> None:
    fake_frontend.request("PUT", "/key/k", {"Idempotency-Key": "1"}, bytes(range(256)))
    assert fake_frontend.request("GET", "/key/k", RAW).body == bytes(range(256))
