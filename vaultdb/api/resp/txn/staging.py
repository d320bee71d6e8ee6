"""Replicates the pages of a change that is too large for one command, ahead of its commit.

kv/execution/page_table.py stores them.
"""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb import limits
from vaultdb.api.model.node import KeyAccess, write
from vaultdb.api.resp.replies import LimitExceeded
from vaultdb.api.resp.txn.pages import CHANGE_TOO_LARGE
from vaultdb.errors import TooLarge, Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.commands import LargeTxn, PagesOp, Txn
from vaultdb.versions import COMMANDS_WITH_PIECES

STEP_BYTES = 512 * limits.KIB
"""A command of a staged change ends with the page that reaches this size."""
_OPERATION_BYTES = 128
_READ_BYTES_MAX = limits.ENTRY_READ_BYTES_MAX // 2


def checked_commit(compares: list[commands.Compare], ops: list[commands.Op], read_bytes: int, version: int) -> Txn:
    """Build a commit that may need staging. `read_bytes` is the size of the values that it compares.

    It is a LargeTxn if it exceeds the limits of a command even without its pages. Raises TooLarge or LimitExceeded if
    it is too large for the `version` of the command format.
    """
    has_pieces = version >= COMMANDS_WITH_PIECES
    is_large = has_pieces and read_bytes > _READ_BYTES_MAX
    if not is_large:
        try:
            return commands.txn(compares, ops)
        except TooLarge:
            pass
    if sum([sum(map(len, op.pages)) for op in ops if type(op) is PagesOp]) > limits.COLLECTION_CHANGE_BYTES_MAX:
        raise LimitExceeded(CHANGE_TOO_LARGE)
    rest = _without_pages(ops)
    try:
        return commands.txn(compares, rest, large=is_large)._replace(then=ops)
    except TooLarge as error:
        if not has_pieces:
            raise TooLarge(f"{error} until you run `vaultdb cluster upgrade`") from None
    return commands.txn(compares, rest, large=True)._replace(then=ops)


def needs_staging(commit: Txn) -> bool:
    if type(commit) is LargeTxn:  # Pages are cheaper to stage in their final place than as pieces.
        return any(type(op) is PagesOp and op.pages for op in commit.then)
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
    by_key = {compare.key: compare for compare in commit.compares}
    for step in _steps(commit):
        compares = [by_key[key] for key in {op[commands.OP_KEY_FIELD]: None for op in step} if key in by_key]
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
