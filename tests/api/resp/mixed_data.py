"""Keys of all types for the tests of imports, and a way to compare two servers."""

from __future__ import annotations

from vaultdb.files.redis_collections import as_dict

ODD = [b"", b"\xff\x00", 'é\u2028\r\n"\\'.encode(), b"<b>x</b>", b'{"base64": ""}']


def fill(wire, count):
    """Write a collection of each type with `count` elements, and some small and unusual keys."""
    for first in range(0, count, 1_000):
        numbers = range(first, min(count, first + 1_000))
        wire.ask_all([
            ("RPUSH", "list", *numbers), ("SADD", "set", *(f"m{n}" for n in numbers)),
            ("ZADD", "zset", *(word for n in numbers for word in (n % 977 / 7, n))),
            ("HSET", "hash", *(word for n in numbers for word in (n, "v" * (1_100_000 // count)))),
            *(("XADD", "stream", f"{n + 1}-{n % 3}", "f", n, "f", "again") for n in numbers),
        ])  # fmt: skip
    lines = [
        "XGROUP CREATE stream g 0", "XGROUP CREATE stream late $", "XGROUP CREATECONSUMER stream g idle",
        "XREADGROUP GROUP g a COUNT 90 STREAMS stream >", "XREADGROUP GROUP g b COUNT 5 STREAMS stream >",
        "XACK stream g 1-0", "XCLAIM stream g b 0 3-2 IDLE 9000000 RETRYCOUNT 7", "XDEL stream 2-1",
        "XGROUP CREATE empty g $ MKSTREAM", "XADD trimmed MAXLEN 0 5-5 f v", "ZADD zset inf high -inf low 1e-300 tiny",
        "SET text x EX 90000", "SET plain y", "EXPIRE list 90000", "EXPIRE stream 90000",
        'SET like-hash {"f":"1"}', 'SET like-hash-expiring {"f":"1"} EX 90000', "HSET old-hash f 1", "SET old-text x",
        *(f"EXPIRE {key} 3600000000" for key in ("old-hash", "old-text", "zset")),
    ]  # fmt: skip
    replies = wire.ask_all([
        *map(str.split, lines), ("RPUSH", "odd", *ODD, b"\0" * 2**20), ("SADD", "set", *ODD),
        ("XADD", "stream", f"{2**64 - 1}-{2**64 - 1}", *ODD, *ODD), ("XGROUP", "CREATE", "stream", b"\xff", 0),
        ("HSET", "json", *range(1_200)), ("EXPIRE", "json", 90_000), *(("SADD", f"small:{n}", n) for n in range(110)),
    ])  # fmt: skip
    assert not [reply for reply in replies if isinstance(reply, str)]


def contents(wire):
    """Return every key with its type, its TTL in hours, and its value."""
    keys = wire.ask("KEYS", "*")
    kinds, ttls = (wire.ask_all((command, key) for key in keys) for command in ("TYPE", "TTL"))
    return {
        key: (kind, round(ttl / 3_600), _value(wire, key, kind))
        for key, kind, ttl in zip(keys, kinds, ttls, strict=True)
    }


def _value(wire, key, kind):
    match kind:
        case b"string":
            return wire.ask("GET", key)
        case b"list":
            return wire.ask("LRANGE", key, 0, -1)
        case b"set":
            return sorted(wire.ask("SMEMBERS", key))
        case b"hash":
            return as_dict(wire.ask("HGETALL", key))
        case b"zset":
            return [(one, float(score)) for one, score in as_dict(wire.ask("ZRANGE", key, 0, -1, "WITHSCORES")).items()]
    info = {name: one for name, one in as_dict(wire.ask("XINFO", "STREAM", key)).items() if b"radix" not in name}
    groups = wire.ask("XINFO", "GROUPS", key)
    for group in groups:
        group += [consumer[:4] for consumer in wire.ask("XINFO", "CONSUMERS", key, group[1])]
        group += [(*row[:2], row[2] // 9_000_000, row[3]) for row in wire.ask("XPENDING", key, group[1], "-", "+", 999)]
    return info, groups, wire.ask("XRANGE", key, "-", "+")


def differing(expected, found):
    return sorted(key for key in {*expected, *found} if expected.get(key) != found.get(key))
