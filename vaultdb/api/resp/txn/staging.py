"""Replicates the pages of a change that is too large for one command, ahead of its commit (kv/page_table.py)."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb import limits
from vaultdb.api.model.node import KeyAccess, write
from vaultdb.api.resp.replies import CommandError
from vaultdb.api.resp.txn.pages import CHANGE_TOO_LARGE
from vaultdb.errors import TooLarge, Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.commands import PagesOp, Txn

STEP_BYTES = 512 * limits.KIB
"""A command of a staged change ends with the page that reaches this size."""
_OPERATION_BYTES = 128


def checked_commit(compares: list[commands.Compare], ops: list[commands.Op]) -> Txn:
    """Build a commit that may need staging. Raises TooLarge or CommandError if it is too large even for that."""
    try:
        return commands.txn(compares, ops)
    except TooLarge:
        if sum([sum(map(len, op.pages)) for op in ops if type(op) is PagesOp]) > limits.COLLECTION_CHANGE_BYTES_MAX:
            raise CommandError(CHANGE_TOO_LARGE) from None
        commands.txn(compares, _without_pages(ops))
        return commands.unchecked_txn(compares, ops, [])


def needs_staging(commit: Txn) -> bool:
    try:
        if PagesOp in map(type, commit.then):
            commands.txn(commit.compares, commit.then)
    except TooLarge:
        return True
    return False


async def stage(node: KeyAccess, commit: Txn) -> Txn | None:
    """Write the pages of a commit, and return the rest of it. Return None if one of its collections has changed.

    Raises Rejected. Pages that are never committed are removed when their reservation ends.
    """
    for step in _steps(commit):
        keys = {op[commands.OP_KEY_FIELD] for op in step}
        compares = [compare for compare in commit.compares if compare.key in keys]
        try:
            if not (await write(node, commands.txn(compares, step))).succeeded:
                return None
        except Unknown as error:
            raise Unavailable("a large change was interrupted, so nothing was changed; send it again") from error
    return commit._replace(then=_without_pages(commit.then))


def _without_pages(ops: list[commands.Op]) -> list[commands.Op]:
    return [op._replace(pages=[], staged=len(op.pages) // 2) if type(op) is PagesOp else op for op in ops]


def _steps(commit: Txn) -> Iterator[list[commands.Op]]:
    """Yield the operations of each command that stages pages."""
    step: list[commands.Op] = []
    size_bytes = 0
    for op in [op for op in commit.then if type(op) is PagesOp]:
        first = 0
        for end in range(2, len(op.pages) + 1, 2):
            size_bytes += len(op.pages[end - 2]) + len(op.pages[end - 1])
            if size_bytes >= STEP_BYTES or end == len(op.pages):
                pages = op.pages[first:end]
                step.append(op._replace(pages=pages, freed=b"", detached=b"", staged=first // 2, stages=True))
                first, size_bytes = end, size_bytes + len(op.key) + _OPERATION_BYTES
            if size_bytes >= STEP_BYTES:
                yield step
                step, size_bytes = [], 0
    if step:
        yield step
