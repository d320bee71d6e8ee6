"""Numbers the entries of tapes. A tape is a sequence of ordinary keys, its entries, each of which consists of the
tape's prefix and a number.

An internal counter holds the last number of each tape, so deleting entries does not reset it. Entries can also arrive
as plain puts, as they do in an import. A tape that has no counter yet, or whose next key exists, therefore continues
after its highest entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from vaultdb import limits
from vaultdb.kv.commands import entry_key
from vaultdb.kv.encoding import rows
from vaultdb.kv.state.overlay import ReplicatedState

_KEYS_PER_SEEK = 16
"""The number of keys read in each step of the search for the highest numbered key under a prefix. Other keys may sort
between the numbered keys. The search is correct as long as fewer than this many of them are adjacent.
"""
SEEK_BYTES = limits.KIB
"""Each step of the search for the highest numbered key is charged as reading this many bytes, in addition to the keys
that it finds.
"""


def counter(state: ReplicatedState, prefix: bytes) -> int:
    """Return the number that the last append to `prefix` gave its key, or 0 if nothing was ever appended."""
    return rows.parse_number(state.row(rows.tape(prefix)))


def last_number(state: ReplicatedState, prefix: bytes, low: int, charge: Callable[[int], None]) -> int:
    """Return the last number in use in the sequence of numbered keys under `prefix`. The key with the next number does
    not exist.

    `low` is the number of the last append, or 0. If it is 0 or the key after it exists, the highest number is searched
    for. `charge` is called with the bytes that the search reads, and may raise CommandFailed.
    """
    if low and not state.existing([entry_key(prefix, low + 1)]):
        return low
    # A binary search. The first seek covers all higher numbers, and is the only one if there are no entries.
    start, high = low + 1, limits.TAPE_NUMBER_MAX
    while low < high:
        keys = state.keys_in(entry_key(prefix, start), entry_key(prefix, high + 1), _KEYS_PER_SEEK)
        charge(SEEK_BYTES + sum(map(len, keys)))
        suffixes = [key[len(prefix) :] for key in keys]
        numbers = [int(digits) for digits in suffixes if len(digits) == limits.TAPE_NUMBER_DIGITS and digits.isdigit()]
        low, high = (numbers[-1], high) if numbers else (low, start - 1)
        start = (low + high + 1) // 2
    return low


def next_entries(state: ReplicatedState, prefixes: Sequence[bytes]) -> tuple[Sequence[int], list[bytes]] | None:
    """Return the numbers and the keys that consecutive appends would create, one for each of `prefixes`. This changes
    nothing.

    Return None if the stored counters are not enough to tell, for example because one of those keys exists already. The
    caller must then use `last_number` for each append.
    """
    last = {prefix: counter(state, prefix) for prefix in set(prefixes)}
    if min(last.values()) == 0 or max(last.values()) + len(prefixes) > limits.TAPE_NUMBER_MAX:
        return None
    if len(last) == 1:
        ((prefix, number),) = last.items()
        consecutive = range(number + 1, number + 1 + len(prefixes))
        template = prefix.replace(b"%", b"%%") + b"%%0%dd" % limits.TAPE_NUMBER_DIGITS
        keys = [*map(template.__mod__, consecutive)]  # like `entry_key`, in a third of the time
        return None if state.has_entries(prefix, keys) else (consecutive, keys)
    numbers = []
    for prefix in prefixes:
        last[prefix] += 1
        numbers.append(last[prefix])
    keys = [*map(entry_key, prefixes, numbers)]
    return None if state.existing(keys) else (numbers, keys)


def store_last_numbers(state: ReplicatedState, numbers: dict[bytes, int]) -> None:
    """Store the counters of tapes (sequences of numbered keys). `numbers` maps each tape's prefix to its last
    number.
    """
    state.set_rows([(rows.tape(prefix), rows.number(number)) for prefix, number in numbers.items()])
