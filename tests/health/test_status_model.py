"""Tests that the model of /status describes all of it, and passes it on unchanged."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel

from bench.harness.cluster import LocalCluster, wait_until
from vaultdb.health.node_status import parse_status
from vaultdb.health.status_model import Status


@pytest.fixture
def document() -> Any:
    return json.loads(Path(__file__).with_name("status_0.3.0.json").read_text())


def mismatches(value: Any) -> Iterator[str]:
    """Yield the fields that the model does not know, and those that its schema requires but `value` lacks."""
    if isinstance(value, BaseModel):
        yield from value.model_extra or ()
        yield from set(value.model_json_schema()["required"]) - set(value.model_dump(by_alias=True, exclude_unset=True))
        value = dict(value)
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, tuple) else ():
        yield from mismatches(inner)


def test_a_status_passes_through_unchanged(document: Any) -> None:
    document["consensus"] |= {"notice": "x" * 9_999, "later": {"field": [1]}}
    assert json.dumps(Status.from_json(document).to_json(), sort_keys=True) == json.dumps(document, sort_keys=True)


def test_only_invalid_values_are_dropped(document: Any) -> None:
    document["term"] = "1"
    document["consensus"]["peers"] = [{}, {"id": 1, "bad_ms": -1}, {"id": None}, {"id": 3}]
    status = Status.from_json(document)
    assert (status.term, status.revision, document["term"]) == (None, 2, "1")
    assert status.to_json()["consensus"]["peers"] == [{"id": 1}, {"id": 3}]


@pytest.mark.parametrize("word", [None, "x" * 9_999])
def test_a_command_line_is_never_altered(document: Any, word: str | None) -> None:
    assert parse_status(document).service is not None
    document["service"]["options"].append(word)
    assert parse_status(document).service is None


@pytest.mark.long
def test_the_model_has_exactly_the_fields_of_real_nodes(tmp_path: Path) -> None:
    settings = {"backup.archive": str(tmp_path / "archive"), "backup.target_dir": str(tmp_path)}
    with LocalCluster(3, settings=settings, is_secure=True) as cluster:
        wait_until(lambda: cluster.full_status(0)["consensus"]["archive"]["report"], "the archiver reports", 300_000)
        for node in range(3):
            assert list(mismatches(Status.from_json(cluster.full_status(node)))) == []
