"""Type checkers accept the documentation's programs, and infer the right types for the client's results."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.documentation.pages import PROJECT, programs

OUTCOME = """# mypy: warn-unused-ignores
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import assert_type

from vaultdb import AsyncClient, Client
from vaultdb.client import DECIMAL, JSON, TEXT, AsyncTransaction, Key

client = Client(codec=TEXT)
assert_type(Client().get("a"), bytes | None)
assert_type(client.get("a"), str | None)
assert_type(client.using(codec=TEXT).get_many(["a"]), dict[str, str])
assert_type(next(client.scan()).value, str)
assert_type(next(client.scan(keys_only=True)).value, str | None)
assert_type(next(client.at(1).scan()).value, str)
Client(timeout_s=timedelta(seconds=1), cacert=Path("ca"), cert=Path("c")).put("a", b"", ttl_s=timedelta(days=1))
done = client.txn(Key("a").missing, then=Key("a").put("1"), otherwise=[Key("a").get()])
if done:
    print("made")
else:
    (there,) = done.results
    print("was there", there)


async def total(tx: AsyncTransaction[Decimal], start: Decimal) -> Decimal:
    return sum((order.value for order in await tx.scan("open/")), start)


async def main() -> None:
    assert_type(await AsyncClient(codec=DECIMAL).transact(total, Decimal(0)), Decimal)
    assert_type(client.increment("n"), int)
    assert_type(client.using(codec=DECIMAL).increment("n"), int | Decimal)
    from vaultdb import Clinet  # type: ignore  # pyright: ignore
    from vaultdb.client import JSNO  # type: ignore  # pyright: ignore
"""


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("types")
    (directory / "outcome.py").write_text(OUTCOME, encoding="utf-8")
    for page in ("README.md", "docs/developing/client.md"):
        text = "\n".join(block.text for block in programs(page))
        (directory / f"{Path(page).stem.lower()}.py").write_text(text, encoding="utf-8")
    settings = {
        "include": [".", str(PROJECT / "examples")],
        "extraPaths": [str(PROJECT)],
        "typeCheckingMode": "standard",
    }
    (directory / "pyrightconfig.json").write_text(json.dumps(settings), encoding="utf-8")
    return directory


@pytest.mark.long
@pytest.mark.parametrize(
    "checker",
    [
        ("mypy", "--disable-error-code=var-annotated", "--warn-unreachable", "."),
        ("basedpyright", "--pythonpath", sys.executable),
    ],
    ids=["mypy", "pyright"],
)
def test_a_type_checker_accepts_the_examples(checker: tuple[str, ...], written: Path) -> None:
    """Catches: pyright considered the `else` branch of `if done:` unreachable, because a transaction's result is a
    tuple.
    """
    done = subprocess.run(
        [sys.executable, "-m", *checker], cwd=written, env={"MYPYPATH": str(PROJECT)}, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
