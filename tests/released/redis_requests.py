"""The Redis commands that are sent to record a release. They cover every command, including VaultDB's own, and errors.

Each recording stores its own commands, so this list may grow and change with the protocol.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from tests.released.documents import Document

ID = "[0-9a-f]{32}"
NUMBER = r"\d+"


def exchange(line: str, connection: str = "", *, random_part: str = "", answers: int = 1, **keep: str) -> Document:
    """Build an exchange. `line` is split as in a shell. An empty line sends nothing and only waits for `answers`
    replies.
    """
    optional = {"connection": connection, "drawn": random_part, "keep": keep, "answers": answers if answers != 1 else 0}
    return {name: value for name, value in optional.items() if value} | {"send": shlex.split(line)}


def exchanges(lines: Iterable[str], connection: str = "") -> list[Document]:
    return [exchange(line, connection) for line in lines]


def own(connection: str) -> list[Document]:
    """Return exchanges for VaultDB's own commands, which are described in docs/developing/protocol.md."""
    name = connection.replace(" ", "-")
    before = exchanges(
        [
            "VAULT.PUT a one",
            "vault.put a two ttl 600000",
            "VAULT.PUT a three IF 9 LEASE 1",
            "VAULT.PUT a late IF 1",
            "VAULT.PUT b new IF 0",
            "VAULT.PUT",
            "VAULT.PUT a b BOGUS 1",
            "VAULT.PUT '' b",
            "VAULT.MPUT c/1 one c/2 two c/3 '\xff\x00'",
            "VAULT.MPUT c/1",
            "VAULT.GET linearizable a none c/3",
            "VAULT.GET stale a",
            "VAULT.GET session:1 a",
            "VAULT.GET bounded:60000 a",
            "VAULT.GET soon a",
            "VAULT.VALUES linearizable a none b",
            "VAULT.SCAN linearizable PREFIX c/",
            "VAULT.SCAN linearizable START a END c REVERSE",
            "VAULT.SCAN linearizable KEY a KEYS",
            "VAULT.SCAN linearizable JUMP a",
            "VAULT.NEXT none",
            "VAULT.INCREMENT n",
            "VAULT.INCREMENT n BY -5 MIN -10 MAX 10",
            "VAULT.INCREMENT n BY 100 MAX 10",
            "VAULT.INCREMENT a",
            "VAULT.APPEND tape/ one",
            "VAULT.APPEND tape/ two TTL 600000",
            "VAULT.APPEND tape/",
            "VAULT.DELETE b IF 1",
            "VAULT.DELETE b",
            "VAULT.DELETE b",
            "VAULT.TXN IF VALUE a = two THEN PUT a three DELETE none GET a INCREMENT n GET none",
            "VAULT.TXN IF MISSING a EXISTS c/1 REVISION n > 0 THEN PUT a four ELSE GET a",
            "VAULT.TXN THEN INCREMENT n BY 100 MAX 10",
            "VAULT.TXN THEN INCREMENT a",
            "VAULT.TXN IF",
            "VAULT.BATCH PUT a five GET c/1 INCREMENT c/1 INCREMENT n DELETE none PUT b x IF 3",
            "VAULT.BATCH",
            "VAULT.DELETERANGE PREFIX c/ LIMIT 2",
            "VAULT.DELETERANGE PREFIX c/",
            "VAULT.DELETERANGE",
            f"VAULT.IDEMPOTENT {name}-1 VAULT.INCREMENT n BY 1",
            f"VAULT.IDEMPOTENT {name}-1 VAULT.INCREMENT n BY 1",
            f"VAULT.IDEMPOTENT {name}-1 VAULT.INCREMENT n BY 2",
            f"VAULT.IDEMPOTENT {name}-2 INCRBY n 1",
            f"VAULT.IDEMPOTENT {name}-3 GET n",
            "VAULT.IDEMPOTENT 'a b' INCR n",
            "VAULT.CLUSTER now",
            "VAULT.JUMP",
        ],
        connection,
    )
    cursor = r"(?<=\r\n)[^\r]{20,}(?=\r\n)"
    lease = r"(?<=\r\n)[0-9a-f]{4,16}(?=\r\n)"  # one id in eight has fewer than 16 digits
    return [
        *before,
        exchange("VAULT.MPUT c/1 one c/2 two c/3 three", connection),
        exchange(
            "VAULT.SCAN linearizable PREFIX c/ LIMIT 2", connection, cursor=cursor, random_part=r"\$\d+(?=\r\n{cursor})"
        ),
        exchange("VAULT.NEXT {cursor} LIMIT 2", connection),
        exchange("VAULT.LEASE GRANT 600000", connection, lease=lease, random_part=r"\$\d+(?=\r\n{lease})"),
        exchange("VAULT.PUT held 1 LEASE {lease}", connection),
        exchange("VAULT.LEASE KEEP {lease}", connection),
        exchange("VAULT.LEASE REVOKE {lease}", connection),
        exchange("VAULT.LEASE KEEP {lease}", connection),
        exchange("VAULT.PUT held 1 LEASE {lease}", connection),
        exchange("VAULT.LEASE GRANT soon", connection),
        exchange("VAULT.SESSION OPEN 600000", connection, session=ID),
        exchange("VAULT.ONCE {session} 1 1 VAULT.INCREMENT n BY 10", connection),
        exchange("VAULT.ONCE {session} 1 1 VAULT.INCREMENT n BY 10", connection),
        exchange("VAULT.ONCE {session} 1 1 VAULT.INCREMENT n BY 11", connection),
        exchange("VAULT.ONCE {session} 2 1 INCRBY n 10", connection),
        exchange("VAULT.ONCE {session} 3 3 VAULT.BATCH PUT a 1 GET none", connection),
        exchange("VAULT.ONCE {session} 1 1 VAULT.INCREMENT n", connection),
        exchange("VAULT.SESSION KEEP {session}", connection),
        exchange("VAULT.SESSION CLOSE {session}", connection),
        exchange("VAULT.ONCE {session} 5 5 VAULT.INCREMENT n", connection),
        exchange("VAULT.CLUSTER", connection, random_part=ID),
        exchange("VAULT.LEADER", connection, random_part=r"(?<=:)\d+"),
        exchange("SENTINEL SENTINELS local", connection),
        exchange("VAULT.DELETERANGE PREFIX ''", connection),
    ]


def watches() -> list[Document]:
    """Return exchanges for watches. They use push messages, which require RESP3, and need a node without keys."""
    ms = r"(?<=:)\d{6,}"

    def watch(line: str, connection: str, answers: int = 2) -> list[Document]:
        first = exchange(line, connection, answers=answers, random_part=ms) | {"progress": True}
        return [exchange("HELLO 3", connection, random_part=HELLO), first]

    return [
        exchange("VAULT.WATCH w"),
        *watch("VAULT.WATCH w PREFIX w/", "watch"),
        *watch("VAULT.WATCH w PREFIX w/ KEYS", "keys"),
        exchange("VAULT.WATCH w", "watch"),
        exchange("VAULT.WATCH", "watch"),
        exchange("VAULT.PUT w/1 one"),
        exchange("VAULT.MPUT w/1 two w/2 two other 1"),
        exchange("VAULT.DELETERANGE PREFIX w/"),
        exchange("", "watch", answers=3, random_part=ms),
        exchange("", "keys", answers=3, random_part=ms),
        *watch("VAULT.WATCH w PREFIX w/ FROM 1", "again", 4),
        *watch("VAULT.WATCH w PREFIX w/ FROM 1 CONFLATE", "latest", 3),
        exchange("VAULT.UNWATCH w", "watch"),
        exchange("VAULT.UNWATCH w", "watch"),
        exchange("PING", "watch"),
    ]


STRINGS = """
SET s one
SET s two NX
SET s two XX GET
SET s three EX 600 NX XX
SET s three KEEPTTL
SET s x EX 0
SET s
GET s
GET none
GET
SETNX s x
SETNX t x
SETEX u 600 six
PSETEX u 600000 six
SETEX u 0 six
GETSET s four
GETDEL t
GETEX s PERSIST
MGET s none u
MSET m1 1 m2 2
MSET m1
MSETNX m1 1 m3 3
APPEND s teen
STRLEN s
GETRANGE s 0 3
GETRANGE s x 3
SUBSTR s -4 -1
SETRANGE s 2 XX
SETRANGE s -1 XX
INCR n
DECR n
INCRBY n 10
DECRBY n 3
INCRBY n x
INCR s
INCRBYFLOAT n 0.5
INCR n
INCRBYFLOAT s 1
SET max 9223372036854775807
INCR max
"""
BITMAPS = """
SETBIT bits 9 1
SETBIT bits 9 2
GETBIT bits 9
GETBIT none 9
BITCOUNT bits
BITCOUNT bits 0 8 BIT
BITPOS bits 1
BITOP NOT inverse bits
BITOP XOR ones bits inverse
GET ones
BITFIELD bits SET u8 0 250 OVERFLOW FAIL INCRBY u8 0 10 OVERFLOW SAT INCRBY u8 0 10
BITFIELD_RO bits GET i8 0
BITFIELD_RO bits SET u8 0 1
"""
HASHES = """
HSET h a 1 b two
HSET h a
HMSET h c 3
HSETNX h c 4
HGET h a
HGET none a
HGET s a
HMGET h a none b
HGETALL h
HGETALL none
HDEL h c none
HLEN h
HSTRLEN h b
HEXISTS h a
HKEYS h
HVALS h
HINCRBY h a 5
HINCRBY h b 1
HINCRBYFLOAT h a 0.5
HSCAN h 0
HSET single only 1
HRANDFIELD single -2 WITHVALUES
GET h
TYPE h
INCR h
"""
KEYS = """
EXISTS s none s
TOUCH s none
TYPE s
TYPE none
RENAME u v
RENAME none v
RENAMENX v s
COPY s copy
COPY s copy
COPY s copy REPLACE
SCAN 0 MATCH m* COUNT 100
SCAN x
KEYS m?
DBSIZE
EXPIRE s 600
EXPIRE none 600
EXPIRE s x
PEXPIRE s 600000 NX
EXPIREAT s 1 GT
PERSIST s
PERSIST s
TTL s
TTL none
PTTL none
EXPIRETIME s
PEXPIRETIME none
EXPIREAT copy 1
PEXPIREAT v 1
EXISTS copy v
DEL m1 none
UNLINK m2
"""
TRANSACTIONS = """
MULTI
SET t 1
INCR t
GET t
HSET h z 1
EXEC
MULTI
MULTI
DISCARD
DISCARD
EXEC
MULTI
GET
EXEC
MULTI
INCR s
SET t 5
EXEC
WATCH t
SET t 6
MULTI
GET t
EXEC
WATCH t
UNWATCH
MULTI
EXEC
"""
CONNECTION = """
PING
PING hello
ECHO hello
SELECT 2
GET s
SELECT 1
GET s
SELECT 15
GET s
SELECT 16
SELECT 0
HELLO 9
AUTH token
AUTH default token
AUTH other token
CONFIG GET appendonly
CONFIG SET appendonly no
CONFIG GET none
CLIENT SETNAME me
CLIENT GETNAME
CLIENT SETINFO lib-name me
CLIENT UNBLOCK 999999
CLIENT JUMP
WAIT 0 0
WAITAOF 1 0 0
READONLY
READWRITE
COMMAND INFO get none
COMMAND GETKEYS MSET a 1 b 2
COMMAND JUMP
INFO persistence
PUBSUB NUMPAT
SLOWLOG LEN
LATENCY LATEST
MODULE LIST
ACL WHOAMI
ROLE
OBJECT ENCODING none
MEMORY USAGE none
PFADD l 1
EVAL 1 0
"""
SCRIPTS = """
EVAL "return redis.call('SET', KEYS[1], ARGV[1])" 1 scripted one
EVAL "return {1, 'two', {3.5}, true, false, redis.call('GET', KEYS[1])}" 1 scripted
EVAL "return cjson.encode(cjson.decode(ARGV[1]))" 0 [1,2.5,null]
EVAL "return redis.error_reply('LIMIT exceeded')" 0
EVAL_RO "return redis.call('GET', KEYS[1])" 1 scripted
SCRIPT LOAD "return 1"
SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db ffffffffffffffffffffffffffffffffffffffff
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
SCRIPT FLUSH
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
"""
LISTS = """
RPUSH list a b c d e f g h
LPUSH list z
LPUSHX none a
RPUSHX list a
RPUSH s a
GET list
TYPE list
LLEN list
LINDEX list -1
LPOS list a COUNT 0
LSET list 0 y
LSET list 99 y
LINSERT list BEFORE c x
LREM list -1 a
LPOP list
RPOP list 2
BLPOP none list 1
BRPOP none 0.01
LMPOP 2 none list LEFT
BLMPOP 1 1 list RIGHT COUNT 1
LMOVE list moved LEFT RIGHT
BLMOVE list moved LEFT LEFT 1
RPOPLPUSH moved list
BRPOPLPUSH moved list 1
LTRIM list 1 -1
LRANGE list 0 -1
VAULT.IMPORT run NX imported '{"vaultdb_type":"list","part":0,"more":false,"elements":["a","b"]}'
LRANGE imported 0 -1
"""
SETS = """
SADD set a b c
SADD set2 c d
SREM set a none
SMOVE set2 set d
SCARD set
SISMEMBER set b
SMISMEMBER set b none
SMEMBERS set
SSCAN set 0
SUNION set set2
SINTER set set2
SDIFF set set2
SUNIONSTORE stored set set2
SDIFFSTORE stored set set2
SINTERSTORE stored set set2
SINTERCARD 2 set set2
SRANDMEMBER stored
SPOP stored
SADD list a
"""
SORTED_SETS = """
ZADD zset 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i
ZADD zset GT CH 0 a 2.5 b
ZADD zset x a
ZADD names 0 a 0 b 0 c
ZINCRBY zset 0.5 a
ZCARD zset
ZSCORE zset a
ZMSCORE zset b none
ZRANK zset c
ZREVRANK zset c
ZSCAN names 0
ZRANGE zset 0 1 WITHSCORES
ZRANGESTORE stored zset 0 0
ZRANDMEMBER stored
ZREVRANGE zset 0 1
ZRANGEBYSCORE zset (3 +inf LIMIT 1 2
ZREVRANGEBYSCORE zset 3 -inf
ZRANGEBYLEX names (a +
ZREVRANGEBYLEX names [b -
ZCOUNT zset 2 4
ZLEXCOUNT names - +
ZUNION 2 zset names WITHSCORES
ZUNIONSTORE stored 2 zset names WEIGHTS 2 1
ZINTER 2 zset names
ZINTERSTORE stored 2 zset names AGGREGATE MAX
ZDIFF 2 zset names
ZDIFFSTORE stored 2 zset names
ZINTERCARD 2 zset names
ZPOPMIN zset
ZPOPMAX zset 1
BZPOPMIN none zset 1
BZPOPMAX none 0.01
ZMPOP 1 zset MIN
BZMPOP 1 1 zset MAX COUNT 1
ZREM zset d none
ZREMRANGEBYRANK zset 0 0
ZREMRANGEBYSCORE zset 7 7
ZREMRANGEBYLEX names - [b
"""
STREAMS = """
XADD stream 1-1 f one
XADD stream 1-* f two
XADD stream 2-1 f three
XADD stream 3-1 f four
XADD stream 1-1 f late
XLEN stream
XRANGE stream - + COUNT 2
XREVRANGE stream + - COUNT 1
XREAD COUNT 1 STREAMS stream 1-1
XREAD BLOCK 10 STREAMS stream $
XGROUP CREATE stream group 0
XGROUP CREATE stream group 0
XREADGROUP GROUP group worker COUNT 3 STREAMS stream >
XREADGROUP GROUP none worker STREAMS stream >
XACK stream group 1-1
XPENDING stream group
XCLAIM stream group other 0 1-2
XAUTOCLAIM stream group other 0 0 JUSTID
XINFO GROUPS stream
XDEL stream 2-1
XTRIM stream MAXLEN 1
XSETID stream 9-9
"""
FAMILIES = (STRINGS, BITMAPS, HASHES, KEYS, TRANSACTIONS, CONNECTION, SCRIPTS, LISTS, SETS, SORTED_SETS, STREAMS)
HELLO = r"(?<=vaultdb_version\r\n)\$\d+\r\n[^\r]+|(?<=id\r\n:)\d+"
"""Matches the VaultDB version and the connection id in the reply to HELLO."""
INFO = r"(?<=^\$)\d+|(?<=vaultdb_version:)[^\r]*|(?:(?<=tcp_port:)|(?<=process_id:)|(?<=_usec:)|(?<=_seconds:))\d+"
"""Matches the parts of the reply to INFO that differ from run to run."""


def of_redis(connection: str) -> list[Document]:
    """Return exchanges for the commands in docs/developing/redis.md, using the connection's protocol version."""
    return [
        *(exchange for lines in FAMILIES for exchange in exchanges(lines.split("\n")[1:-1], connection)),
        exchange("SET timed 1 EX 600", connection),
        *(
            exchange(f"{name} timed", connection, random_part=NUMBER)
            for name in ("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME")
        ),
        exchange("TIME", connection, random_part=NUMBER),
        exchange("CLIENT ID", connection, random_part=NUMBER),
        exchange("INFO server", connection, random_part=INFO),
        exchange("FLUSHDB", connection),
        exchange("RANDOMKEY", connection),
        exchange("SET only 1", connection),
        exchange("RANDOMKEY", connection),
        exchange("FLUSHALL", connection),
        exchange("RESET", connection),
    ]


def messages(connection: str) -> list[Document]:
    """Return Pub/Sub exchanges in which `connection` is the subscriber."""
    return [
        exchange("SUBSCRIBE news trades", connection, answers=2),
        exchange("PSUBSCRIBE n*s __keyspace@0__:told", connection, answers=2),
        exchange("PUBLISH news hello"),
        exchange("PUBLISH none hello"),
        exchange("", connection, answers=2),
        exchange("SET told 1"),
        exchange("DEL told"),
        exchange("", connection, answers=2),
        exchange("PING", connection),
        exchange("GET told", connection),
        exchange("UNSUBSCRIBE news", connection),
        exchange("UNSUBSCRIBE", connection),
        exchange("PUNSUBSCRIBE", connection, answers=2),
        exchange("SSUBSCRIBE orders", connection),
        exchange("SPUBLISH orders hello"),
        exchange("", connection),
        exchange("SUNSUBSCRIBE orders", connection),
        exchange("QUIT", connection),
    ]


def monitored(connection: str) -> list[Document]:
    """Return exchanges in which `connection` sees the command of another client, with its time and address."""
    return [
        exchange("MONITOR", connection),
        exchange("SET seen 'two words'"),
        exchange("", connection, random_part=r"(?<=^\+)\d+\.\d+|(?<=:)\d+"),
    ]


THREE = "version 3"
A_NODE = [
    *watches(),
    exchange("HELLO", random_part=HELLO),
    exchange("HELLO 3", THREE, random_part=HELLO),
    *own(""),
    *own(THREE),
    *of_redis(""),
    exchange("HELLO 3", THREE, random_part=HELLO),
    *of_redis(THREE),
    *messages("subscriber"),
    exchange("HELLO 3", "subscriber of version 3", random_part=HELLO),
    *messages("subscriber of version 3"),
    *monitored("monitor"),
]
REFUSED = exchanges(
    ["SET a 1", "INCR a", "GET a", "VAULT.PUT a 1", "VAULT.TXN THEN PUT a 1", "VAULT.GET linearizable a", "EXISTS a"]
)
REQUESTS = {
    "one node": A_NODE,
    "full disk": REFUSED,
    "no leader": [*REFUSED, *exchanges(["VAULT.GET stale a", "SELECT 2", "GET a", "VAULT.LEADER"])],
    "storage hangs": REFUSED[:3],
}
"""The commands for each cluster state in worlds.py."""
