"""Generates random commands for collections, and compares their replies with those of Redis."""

from __future__ import annotations

import re

from vaultdb.api.resp.commands import lookup_command
from vaultdb.api.resp.replies import CommandError

TEMPLATES = {
    "list": """
        4 LPUSH|RPUSH key member+; LPUSHX|RPUSHX key member+; 2 LPOP|RPOP key [count]; BLPOP|BRPOP key [key] timeout;
        LMPOP keys end [COUNT count]; BLMPOP timeout keys end [COUNT count]; LMOVE key key end end; LLEN key;
        BLMOVE key key end end timeout; RPOPLPUSH key key; BRPOPLPUSH key key timeout; LINDEX key index;
        2 LRANGE key index index; LPOS key member [RANK signed] [COUNT count] [MAXLEN index]; LSET key index member;
        LINSERT key BEFORE|after member member; LREM key signed member; LTRIM key count -1|-2|-9|index""",
    "set": """
        5 SADD key member+; SREM key member+; SMOVE key key member; SPOP key [count]; SRANDMEMBER key [index];
        SCARD|SMEMBERS key; SISMEMBER key member; SMISMEMBER key member+; SSCAN key 0 [MATCH *1*] COUNT 999;
        2 SUNION|SINTER|SDIFF key [key] [key]; SUNIONSTORE|SINTERSTORE|SDIFFSTORE key key [key] [key];
        SINTERCARD keys [LIMIT count]""",
    "hash": """
        4 HSET|HMSET key pair+; HSETNX key pair; 2 HGET|HSTRLEN|HEXISTS key member; 2 HMGET|HDEL key member+;
        2 HGETALL|HLEN|HKEYS|HVALS key; HINCRBY key member index; HINCRBYFLOAT key float 0.5|-2|x;
        HRANDFIELD key [index] [WITHVALUES]; HSCAN key 0 [MATCH *1*] COUNT 999""",
    "zset": """
        6 ZADD key scored+; 2 ZADD key [NX|XX] [GT|lt] [CH] scored+; ZADD key [NX|XX] [GT|LT] INCR scored; ZCARD key;
        ZINCRBY key scored; ZREM|ZMSCORE key member+; 2 ZSCORE|ZRANK|ZREVRANK key member; ZPOPMIN|ZPOPMAX key [count];
        BZPOPMIN|BZPOPMAX key [key] timeout; ZMPOP keys MIN|MAX [COUNT count]; ZRANDMEMBER key [index] [WITHSCORES];
        BZMPOP timeout keys MIN|MAX [COUNT count]; ZSCAN key 0 [MATCH *1*] COUNT 999; ZREMRANGEBYRANK key index index;
        ZRANGE|ZREVRANGE key index index [REV] [WITHSCORES]; ZCOUNT|ZREMRANGEBYSCORE key bound bound;
        2 ZRANGE key bound bound BYSCORE [REV] [LIMIT count signed] [WITHSCORES]; ZINTERCARD keys [LIMIT count];
        2 ZRANGEBYSCORE|ZREVRANGEBYSCORE key bound bound [WITHSCORES] [LIMIT signed index]; SADD set member+;
        ZRANGESTORE key key index index [BYSCORE] [REV] [LIMIT count index]; ZDIFF keys [WITHSCORES];
        2 ZUNION|ZINTER 2 key key|set [WEIGHTS score score] [AGGREGATE SUM|min|MAX] [WITHSCORES];
        ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE key keys [AGGREGATE SUM|MIN|MAX];
        2 ZADD tied 1 member 1 member 1 member; ZRANGE tied lex lex BYLEX [REV] [LIMIT count index] [WITHSCORES];
        ZRANGEBYLEX|ZREVRANGEBYLEX tied lex lex [LIMIT count index]; ZLEXCOUNT|ZREMRANGEBYLEX tied lex lex""",
    "stream": """
        9 XADD key next pair [pair]; XADD key [NOMKSTREAM] [MAXLEN 9|30] [MINID = id] next|id pair; XLEN key;
        XTRIM key MAXLEN|MINID [=] index|id [LIMIT count]; XDEL key id [id]; XINFO GROUPS key;
        2 XRANGE|XREVRANGE key edge edge [COUNT count]; XSETID key next|id [ENTRIESADDED 2|900] [MAXDELETEDID id];
        XREAD [COUNT count] [BLOCK 1] STREAMS key key id|$ id; XINFO CONSUMERS key group;
        3 XREADGROUP GROUP group consumer [COUNT count] [BLOCK 1] STREAMS key >|>|0|id;
        XREADGROUP GROUP group consumer [COUNT count] [NOACK] STREAMS key key >|id >; XACK key group id+;
        3 XGROUP CREATE key group 0|$|id [MKSTREAM] [ENTRIESREAD signed]; XPENDING key group;
        XGROUP SETID key group 0|$|id [ENTRIESREAD signed]; XGROUP DESTROY key g|none|none;
        XGROUP CREATECONSUMER|DELCONSUMER key group consumer; XINFO STREAM key [FULL] [COUNT signed];
        XPENDING key group [IDLE idle] -|edge +|edge count [consumer];
        2 XCLAIM key group consumer idle id+ [IDLE|TIME 9000000] [RETRYCOUNT signed] [JUSTID] [LASTID id];
        XCLAIM key group consumer 0 id id FORCE; XAUTOCLAIM key group consumer idle edge [COUNT count] [JUSTID]""",
}
"""For each type, commands with an optional weight. Lower-case words are chosen by `Generator.words`."""
NEWER_TEMPLATES = {
    "bitmap": """
        4 SETBIT key offset 0|1|1; GETBIT key offset; 2 BITCOUNT key [place] [place BIT|byte]; BITCOUNT key place place;
        3 BITPOS key 0|1 [place] [place BIT|byte]; BITPOS key 0|1 place place; BITOP AND|or|XOR key key [key] [key];
        BITOP NOT key key; 6 BITFIELD key field [field] [field] [field]; BITFIELD_RO key [GET width offset] [field];
        2 GET|STRLEN key; SET key member; BITFIELD key SET i8 0 -1 SET i8 #1 -1; DEL key; LPUSH c member""",
    "rank": "3 ZADD key 1|2.5|-inf member; 6 ZRANK|ZREVRANK key member [WITHSCORE]",
}
"""The same for the commands that are compared with Valkey 9, because they have changed since Redis 7.0."""
_GENERIC = "TYPE|EXISTS|PERSIST|DEL key; RENAME|RENAMENX key key; COPY key key [REPLACE]; EXPIRE key 9000 NX|XX"
_WRONG = ["", "x", "-1", "0", "1.5", " 1", "+1", "(", "nan", "-", "+", "$", ">", "COUNT", "LIMIT", "9" * 20]
_WORDS = {
    "member": ["", "\0", "é", "long" * 9, *range(12), *(f"m{number}" for number in range(30))],
    "count": [0, 1, 1, 2, 3, 7],
    "signed": range(-2, 4),
    "index": [0, 0, -1, -1, 99, -99, *range(-12, 25)],
    "score": ["inf", "-inf", "+Infinity", "0.1", "-2.5", "1e20", "0x10", ".5", "3e-7", *range(-2, 6), 1, 1],
    "offset": [*range(40), 100, "#0", "#1", "#3"],
    "place": [0, -1, 999, -999, *range(-20, 20)],
    "width": ["u1", "i1", "u3", "i5", "u8", "i8", "i17", "u63", "i64", "i64", "u64"],
    "operand": [*range(-3, 4), 127, -129, 256, 2**40, 2**62, -(2**62), 2**63 - 1],
    "timeout": ["0.001"],
    "idle": [0, 0, 5_000_000],
    "end": ["LEFT", "right"],
    "group": ["g", "g", "gg"],
    "consumer": ["c", "cc", ""],
}


def is_accepted(request):
    """Return whether MULTI would queue the request."""
    try:
        return bool(lookup_command(request))
    except CommandError:
        return False


class Generator:
    def __init__(self, rng, kinds):
        self.rng, self.time, self.templates = rng, 1, []
        self.is_newer = NEWER_TEMPLATES.keys() >= set(kinds)
        for template in ";".join((TEMPLATES | NEWER_TEMPLATES)[kind] for kind in kinds).split(";"):
            weight, text = re.fullmatch(r"\s*(\d?) ?(.*)", template).groups()
            self.templates += [text] * int(weight or 1)

    def request(self):
        rng = self.rng
        template = rng.choice(_GENERIC.split(";") if rng.random() < 0.03 else self.templates)
        words = self.expand(re.sub(r"\[(.*?)]", lambda found: rng.choice(["", found[1]]), template))
        # Wrong arguments must not make the reply depend on the clock, or on the order of members with unequal scores.
        if rng.random() < 0.15 and not template.startswith((" EXPIRE", "ZADD tied", "HINCRBYFLOAT")):
            at = rng.randint(1, len(words))
            words[at : at + rng.randrange(2)] = rng.choices(_WRONG, k=rng.randrange(2))
        request = [str(word).encode() for word in words]
        has_empty_key = is_accepted(request) and b"" in lookup_command(request).keys_of(request[1:])
        is_too_new = request[0] in (b"ZRANK", b"ZREVRANK") and len(request) > 3 and not self.is_newer
        return self.request() if has_empty_key or is_too_new else request

    def expand(self, template):
        return [word for part in template.split() for word in self.words(self.rng.choice(part.split("|")))]

    def words(self, name):
        rng = self.rng
        if name.endswith("+") and name != "+":
            return self.expand(f"{name[:-1]} " * rng.choice([1, 2, 3, 12]))
        match name:
            case "key":
                return rng.choices(["a", "b", "c", "text"], [20, 8, 2, 1])
            case "keys":
                return self.expand(rng.choice(["1 key", "2 key key", "3 key key key"]))
            case "pair" | "scored":
                return self.expand("member member" if name == "pair" else "score member")
            case "field":
                overflow = rng.choice(["", "OVERFLOW WRAP|sat|SAT|FAIL "])
                return self.expand(
                    overflow + rng.choice(["GET width offset", *["SET|INCRBY width offset operand"] * 3])
                )
            case "bound":
                return [f"{rng.choice(['', '('])}{rng.choice(_WORDS['score'])}"]
            case "lex":
                return [rng.choice(["-", "+", *(f"{mark}{rng.choice(_WORDS['member'])}" for mark in "([([")])]
            case "next":
                self.time += rng.randrange(2)
                return [f"{self.time}{rng.choice(['-*', '-*', '-*', '', '-1'])}"]
            case "id":
                return [f"{max(0, self.time - rng.randrange(14))}{rng.choice(['', '-0', '-1'])}"]
            case "edge":
                return [rng.choice(["-", "+", *self.words("id"), "(" + self.words("id")[0]])]
        return [rng.choice(_WORDS.get(name, [name]))]


def read_reply(stream):
    """Parse a reply without losing its RESP types. An aggregate is a list that begins with its mark, and a bulk
    string begins with a quote.
    """
    line = stream.readline()[:-2]
    mark, rest = line[:1], line[1:]
    if mark == b"$" and rest != b"-1":
        return b'"' + stream.read(int(rest) + 2)[:-2]
    if mark in (b"*", b"~", b"%") and rest != b"-1":
        return [mark, *(read_reply(stream) for _ in range(int(rest) * (2 if mark == b"%" else 1)))]
    return line


def specified(request, reply):
    """Return a reply without the parts that depend on the encoding, the clock or chance."""
    name = request[0].decode()
    if name in ("SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"):
        return _map_scalars(reply, lambda one: one[:1] if one[:1] in b'",' else one)
    if name.startswith(("Z", "BZ")):  # whether Redis keeps the sign of 0 depends on the encoding
        reply = _map_scalars(reply, lambda one: one[:1] + b"0" if one[1:] == b"-0" else one)
    if not isinstance(reply, list):
        return reply.replace(b"timeout is out of range", b"timeout is negative")  # Redis' conversion overflows
    if name in ("SMEMBERS", "SUNION", "SINTER", "SDIFF", "HKEYS", "HVALS", "HGETALL"):
        return _unordered(reply, 2 if name == "HGETALL" else 1)
    if name.endswith("SCAN"):
        if int(request[2] or 0) or request[-1] != b"999":
            return None
        return [reply[1], _unordered(reply[2], 1 if name == "SSCAN" else 2)]
    if name == "XPENDING" and len(request) > 3:
        return [[*row[:3], int(row[3][1:]) > 5_000_000, row[4]] for row in reply[1:]]
    return _without_times(reply) if name == "XINFO" else reply


def _map_scalars(reply, change):
    return [_map_scalars(part, change) for part in reply] if isinstance(reply, list) else change(reply)


def _unordered(reply, width):
    return [reply[0], *sorted(reply[at : at + width] for at in range(1, len(reply), width))]


def _without_times(reply):
    if not isinstance(reply, list):
        return re.sub(rb"^:\d{13}$", b"time", reply)
    ignored = (b'"idle', b'"radix-tree-keys', b'"radix-tree-nodes')
    return [_without_times(part) for before, part in zip([None, *reply], reply, strict=False) if before not in ignored]
