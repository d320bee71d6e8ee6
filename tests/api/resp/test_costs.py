"""The work of each command grows as Redis documents it, and long work reaches checkpoints. Work is the number of lines
of Python that are executed, so it does not depend on the machine.
"""

from __future__ import annotations

import functools
import sys

import pytest

from tests.api.resp.page_cache import forget_pages
from vaultdb import limits
from vaultdb.api.resp.commands import COMMANDS, lookup_command
from vaultdb.api.resp.datatypes import access
from vaultdb.api.resp.replies import LimitExceeded
from vaultdb.api.resp.txn import pages
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree import pages as tree_pages
from vaultdb.btree import tree
from vaultdb.versions import NEWEST

SMALL, LARGE = 30, 300
SETUP = """
    RPUSH list *M; SADD set *M; ZADD zset *1,M; HSET hash *M,M; XGROUP CREATE stream g 0 MKSTREAM;
    *XADD stream I f M; XGROUP CREATE stream idle 0; XREADGROUP GROUP g c STREAMS stream >;
    *XGROUP CREATECONSUMER stream g M; *XGROUP CREATE groups M 0 MKSTREAM; *SADD K shared M;
    *XGROUP CREATE S g 0 MKSTREAM; *XADD S 1-1 f v; SADD copy *M; *SADD strangers K"""
"""A line or word that begins with * is repeated for each element. In it, M stands for a member, I for a stream id, K
for the key of a small set, S for that of a small stream, and X for a missing key. Elsewhere they stand for the one in
the middle. N is the number of elements.
"""
LOGARITHMIC = """
    LPUSH|RPUSH|LPUSHX|RPUSHX list M; LPOP|RPOP list; LPOP list 3; BLPOP|BRPOP list 0; LMPOP 1 list LEFT; LLEN list;
    BLMPOP 0 1 list LEFT; LMOVE list list LEFT RIGHT; BLMOVE list new LEFT RIGHT 0; RPOPLPUSH list new;
    BRPOPLPUSH list new 0; LINDEX list 20; LRANGE list 20 22; LSET list 20 M; LTRIM list 1 -2;
    LPOS list M MAXLEN 3; LREM list 1 FIRST; LINSERT list AFTER FIRST new;
    SADD set new; SREM|SISMEMBER|SMISMEMBER set M; SMOVE set new M; SPOP|SRANDMEMBER set; SPOP|SRANDMEMBER set 3;
    SCARD set; SSCAN set 0; SINTER set K; SDIFF K set; SDIFF set set; SINTERCARD 2 set copy LIMIT 1;
    HSET|HMSET|HSETNX hash new M; HGET|HMGET|HDEL|HSTRLEN|HEXISTS hash M; HLEN hash; HRANDFIELD hash 3; HSCAN hash 0;
    HINCRBY|HINCRBYFLOAT hash new 1;
    ZADD|ZINCRBY zset 2 M; ZREM|ZSCORE|ZMSCORE|ZRANK|ZREVRANK zset M; ZCARD|ZPOPMIN|ZPOPMAX|ZRANDMEMBER zset;
    BZPOPMIN|BZPOPMAX zset 0; ZMPOP 1 zset MIN COUNT 3; BZMPOP 0 1 zset MAX; ZSCAN zset 0; ZRANGE|ZREVRANGE zset 20 22;
    ZRANGESTORE new zset 20 22; ZRANGEBYSCORE|ZREVRANGEBYSCORE zset 1 1 LIMIT 20 3; ZRANGEBYLEX zset - + LIMIT 20 3;
    ZREVRANGEBYLEX zset + - LIMIT 20 3; ZCOUNT zset 0 2; ZLEXCOUNT zset - +; ZREMRANGEBYRANK zset 20 22;
    ZINTER|ZINTERCARD 2 zset K; ZDIFF 2 K zset;
    XADD stream 999999 f M; XADD stream MINID 2 999999 f M; XTRIM stream MINID 2; XDEL stream I; XSETID stream 999999;
    XLEN stream; XRANGE stream I + COUNT 3; XREVRANGE stream I - COUNT 3; XREAD COUNT 3 STREAMS stream I;
    XREADGROUP GROUP idle c COUNT 3 STREAMS stream >; XREADGROUP GROUP g c COUNT 3 STREAMS stream I; XACK stream g I;
    XPENDING stream g I + 3; XPENDING stream g - + 3 M; XCLAIM stream g M 0 I; XAUTOCLAIM stream g M 0 I COUNT 3;
    XGROUP CREATE groups new $; XGROUP SETID groups M 0; XGROUP DESTROY groups M; XGROUP CREATECONSUMER stream g new;
    XGROUP DELCONSUMER stream g M; XINFO STREAM|GROUPS stream; XINFO STREAM groups;
    DEL|EXISTS|TYPE|TTL|PERSIST zset; EXPIRE zset 9; RENAME zset new; MEMORY USAGE zset; OBJECT ENCODING zset"""
LINEAR = """
    LPUSH|RPUSH list *M; LPOP list N; BLPOP *X list 0; LRANGE list 0 -1; LPOS list M COUNT 0; LREM list 0 M;
    LINSERT list AFTER M new; LTRIM list 0 0;
    SADD new *M; SADD set *K; SREM|SMISMEMBER set *M; SMEMBERS set; SPOP|SRANDMEMBER set N; SRANDMEMBER set -N;
    SSCAN set 0 COUNT N MATCH m*1; SUNION|SINTER|SDIFF set copy; SUNION|SINTER|SDIFF *set; SUNION|SINTER|SDIFF *K;
    SUNION|SINTER|SDIFF set *X; SDIFF strangers *K; SDIFF strangers *set; SINTERCARD N *set;
    SUNIONSTORE|SINTERSTORE|SDIFFSTORE new set *copy;
    HSET hash *K,M; HMGET|HDEL hash *M; HGETALL|HKEYS|HVALS hash; HRANDFIELD hash -N WITHVALUES; HSCAN hash 0 COUNT N;
    ZADD zset *2,M; ZADD new *1,M; ZREM|ZMSCORE zset *M; ZPOPMIN|ZRANDMEMBER zset N; BZPOPMIN *X zset 0;
    ZSCAN zset 0 COUNT N; ZRANGE zset 0 -1 WITHSCORES; ZRANGESTORE new zset 0 -1; ZREMRANGEBYRANK zset HALF -1;
    ZUNION|ZINTER|ZDIFF 2 zset set; ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE new 2 zset strangers; ZINTERCARD N *zset;
    ZUNION|ZINTER N *K WEIGHTS *2; ZUNION N *X; ZDIFF N *K; ZREMRANGEBYSCORE zset 0 2; ZREMRANGEBYLEX zset - +;
    XDEL stream *I; XRANGE stream - +; XREAD STREAMS stream 0; XREAD STREAMS *X *0; XREAD STREAMS *S *0;
    XREADGROUP GROUP idle c STREAMS stream >; XREADGROUP GROUP g c STREAMS stream 0;
    XREADGROUP GROUP g c STREAMS *S *>; XREADGROUP GROUP idle c COUNT 1 STREAMS *stream *>; XACK stream g *I;
    XPENDING stream g; XPENDING stream g - + N; XPENDING stream g IDLE 9999 - + 1; XCLAIM stream g|idle M 0 *I;
    XAUTOCLAIM stream g M 0 0 COUNT N; XGROUP DELCONSUMER stream g c; XINFO GROUPS groups; XINFO CONSUMERS stream g;
    XINFO STREAM stream|groups FULL COUNT 0; DEL|EXISTS *K; COPY zset new; XTRIM stream MAXLEN 1;
    XGROUP DESTROY stream g"""


def lines_of(table):
    """Return the lines of a table, with one for each alternative of a word such as LPOP|RPOP."""
    found = []
    for line in map(str.strip, table.split(";")):
        word = next((word for word in line.split() if "|" in word), "")
        found += [line.replace(word, choice) for choice in word.split("|")]
    return found


class Keys(dict):
    def __missing__(self, key):
        return None


class World:
    """The collections of SETUP, both as stored pages and as the changes of a transaction."""

    def __init__(self, count, padding=0, setup=SETUP):
        self.count, self.padding, self.rows, self.stored = count, padding, {}, Keys()
        self.lines = self.checkpoint_lines = self.longest_gap = 0
        self.loader = pages.PageLoader(self.fetch, self.pause)
        buffer, keys = self.buffer(Keys()), {}
        for line in lines_of(setup):
            for number in range(count) if line[0] == "*" else [0]:
                request = self.request(line.lstrip("*"), number)
                keys |= dict.fromkeys(execute(buffer, request))
        self.changed = {key: buffer.collection(key) for key in keys}
        for key, collection in self.changed.items():
            root, operation = pages.encode_changes(key, collection)
            self.stored[key] = b'%b,"type":"set","length":1,"bytes":1}' % limits.COLLECTION_MARKER, 1, 0, 0, root
            if operation is not None:
                addresses = [operation.collection + name for name in operation.pages[::2]]
                self.rows.update(zip(addresses, operation.pages[1::2], strict=True))

    def fetch(self, addresses):
        return [*map(self.rows.__getitem__, addresses)]

    def pause(self):
        self.longest_gap, self.checkpoint_lines = max(self.longest_gap, self.lines - self.checkpoint_lines), self.lines

    def buffer(self, found):
        buffer = TxnBuffer(found, 1, 1, NEWEST.commands, self.loader)
        buffer.hash_bytes_max, buffer.seed = 0, 1
        return buffer

    def request(self, line, number):
        def word(text, at):
            member = "m" * self.padding + "m%05d"
            names = {"M": member, "I": "%d-1", "K": "k%d", "S": "s%d", "X": "x%d"}
            sizes = {"N": self.count, "-N": -self.count, "HALF": self.count // 2 + 1, "FIRST": member % 0}
            return str(names[text] % at if text in names else sizes.get(text, text)).encode()

        return [
            word(part, at)
            for text in line.split()
            for at in (range(self.count) if text[0] == "*" else [number])
            for part in text.lstrip("*").split(",")
        ]

    def measure(self, line, is_stored):
        """Return the number of lines that a command executes, and the most between two checkpoints."""
        request, buffer = self.request(line, self.count // 2), self.buffer(self.stored if is_stored else Keys())
        for key in () if is_stored else self.changed.keys() & request:
            buffer.put_collection(key, self.changed[key])
        forget_pages()

        def trace(_, event, __):
            self.lines += event == "line"
            return trace

        self.lines = self.checkpoint_lines = self.longest_gap = 0
        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            key = execute(buffer, request)[-1 if request[0] in (b"COPY", b"RENAME") else 0]
            if is_stored and (collection := buffer.collection(key)) is not None:
                pages.encode_changes(key, collection)
        finally:
            sys.settrace(previous)
        self.pause()
        return self.lines, self.longest_gap


def execute(buffer, request):
    """Execute a command, and return its keys."""
    command = lookup_command(request)
    command.execute(request[1:], buffer)
    return command.keys_of(request[1:])


world = functools.cache(World)


@pytest.fixture
def small_steps(monkeypatch):
    """Make pages and batches so small that the smaller world already has several of each."""
    monkeypatch.setattr(tree_pages, "LEAF_BYTES_MAX", 64)
    monkeypatch.setattr(tree_pages, "CHILDREN_MAX", 8)
    monkeypatch.setattr(pages, "_SHORT_STEPS", 0)
    monkeypatch.setattr(pages, "STEP_PAGES", 4)
    monkeypatch.setattr("vaultdb.btree.collection.STEP_PAGES", 4)
    monkeypatch.setattr(tree, "_BATCH_ELEMENTS", 8)
    monkeypatch.setattr(access, "_BATCH_ELEMENTS", 8)
    monkeypatch.setattr(access, "_SORT_RUN_ELEMENTS", 32)
    monkeypatch.setattr("vaultdb.api.resp.datatypes.scanning._SMALL_ELEMENTS_MAX", 8)


def test_the_tables_have_every_command_for_collections():
    names = {line.split()[0].encode() for line in lines_of(f"{LOGARITHMIC};{LINEAR}")}
    assert {name for name, one in COMMANDS.items() if one.is_for_collections or one.group == "hash"} <= names


@pytest.mark.long
@pytest.mark.sources
@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("is_stored", [True, False], ids=["stored", "after other calls in its transaction"])
@pytest.mark.parametrize(("table", "factor"), [(LOGARITHMIC, 3), (LINEAR, 25)], ids=["logarithmic", "linear"])
def test_ten_times_the_size(table, factor, is_stored):
    too_costly, not_interruptible = {}, {}
    for line in lines_of(table):
        small, large = (world(count).measure(line, is_stored) for count in (SMALL, LARGE))
        if large[0] > factor * small[0]:
            too_costly[line] = small[0], large[0]
        if large[1] > 3 * small[1]:
            not_interruptible[line] = small[1], large[1]
    assert not too_costly | not_interruptible, f"{too_costly=}, {not_interruptible=}"


@pytest.mark.sources
def test_ten_times_the_size_of_similar_elements():
    setup = "RPUSH list *M; SADD set *M; ZADD zset *1,M; HSET hash *M,M"
    for line in ("RPUSH list *M", "SADD new *M", "SREM set *M", "ZADD zset *2,M", "HSET new *M,M", "HGETALL hash"):
        small, large = (world(8, padding, setup).measure(line, True)[0] for padding in (10_000, 100_000))
        assert large < 1.1 * small, line


@pytest.mark.sources
@pytest.mark.parametrize(
    "line",
    [
        "XREADGROUP GROUP M M STREAMS stream >",
        "XREADGROUP GROUP M M STREAMS *S *>",
        "XCLAIM stream M M 0 *I FORCE",
        "RPUSH new *M",
        "ZADD new *1,M",
    ],
)
def test_a_change_is_refused_as_soon_as_it_is_too_large(monkeypatch, line):
    setup = "*XADD stream I f v; XGROUP CREATE stream FIRST 0; *XADD S 1-1 f v; *XGROUP CREATE S FIRST 0"
    data, changes = world(300, 4_000, setup), []
    monkeypatch.setattr(limits, "COLLECTION_CHANGE_BYTES_MAX", 100_000)
    monkeypatch.setattr(tree, "_BATCH_ELEMENTS", 8)
    monkeypatch.setattr(tree.Tree, "_splice", counting(tree.Tree._splice, changes))
    with pytest.raises(LimitExceeded, match="change fewer elements"):
        execute(data.buffer(data.stored), data.request(line, 0))
    assert len(changes) < 40


def test_the_changes_of_all_calls_in_a_transaction_count_together(monkeypatch):
    data = world(30, 4_000, "*HSET K M 0")
    monkeypatch.setattr(limits, "COLLECTION_CHANGE_BYTES_MAX", 20_000)
    buffer = data.buffer(data.stored)
    for number in [*[0] * 20, 1, 2, 3, 4]:
        buffer.check_size()
        for line in ("HSET K M 1", "HSET K M 2"):
            execute(buffer, data.request(line, number))
    with pytest.raises(LimitExceeded, match="change fewer elements"):
        buffer.check_size()


def counting(function, calls):
    return lambda *arguments, **options: calls.append(1) or function(*arguments, **options)


@pytest.mark.sources
@pytest.mark.parametrize("line", ["HMGET hash *M", "HRANDFIELD hash N WITHVALUES", "XREAD STREAMS *S *0"])
def test_a_reply_is_refused_as_soon_as_it_is_too_large(monkeypatch, line):
    data = world(30, 20_000, "HSET hash *M,M; *XADD S 1-1 M M")
    monkeypatch.setattr(limits, "REDIS_ANSWER_BYTES_MAX", 50_000)
    leaves = []
    monkeypatch.setattr(tree_pages, "elements_bytes", counting(tree_pages.elements_bytes, leaves))
    forget_pages()
    with pytest.raises(LimitExceeded, match="the reply would exceed"):
        execute(data.buffer(data.stored), data.request(line, 0))
    assert 0 < len(leaves) < 8, "each leaf that is decoded is measured once"
