"""A cluster of release 0.5.0 with job queues, scripts and an archive is upgraded under load, and can go back until it
switches to version 8 of the commands.
"""

from contextlib import closing, contextmanager
from itertools import count

import pytest

from bench.harness.cluster import ROOT
from tests.api.resp.wire import Wire
from tests.patient import PatientCluster
from tests.processes import wait_until
from tests.released import state
from tests.released.load import Load, archiving, ask
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from tests.system.test_archive import wait_for_report

pytestmark = [pytest.mark.system, pytest.mark.long]

QUEUES = ("list", "zset", "stream")
BACKLOG = 100
"""The jobs that are left for the restored cluster. They fill several pages in each queue."""
BLOCK_MS = 300
ENQUEUE = """
local job = string.format('%099d', redis.call('INCR', KEYS[1]))
redis.call('RPUSH', KEYS[2], job)
redis.call('ZADD', KEYS[3], tonumber(job), job)
redis.call('XADD', KEYS[4], '*', 'job', job)
return tonumber(job)
"""
FINISH = "return {redis.call('LREM', KEYS[1], 1, ARGV[1]), redis.call('SADD', KEYS[2], ARGV[1])}"
FILL = "for i = 1, 5 do redis.call('SET', KEYS[1] .. i, string.rep('x', 1000000)) end return 1"
JSON = b'{"name": "Ann"}'


def jobs_up_to(last):
    return [b"%099d" % number for number in range(1, last + 1)]


class Queues:
    """Puts each job into a list, a sorted set and a stream, and takes it from each with a blocking command."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.enqueued = []
        self.done = {queue: [] for queue in QUEUES}
        self.consumers = self.take_from_list, self.take_from_zset, self.take_from_stream

    def call(self, node, *request):
        (reply,) = ask(self.cluster, node, request)
        assert not isinstance(reply, str), f"node{node} has answered {request[0]} with {reply}"
        return reply

    def enqueue(self, node):
        self.enqueued.append(self.call(node, "EVAL", ENQUEUE, 4, "last", *QUEUES))

    def take_from_list(self, node):
        if job := self.call(node, "BLMOVE", "list", "working", "LEFT", "RIGHT", BLOCK_MS / 1_000):
            assert self.call(node, "EVAL", FINISH, 2, "working", "finished", job) == [1, 1]
            self.done["list"].append(job)

    def take_from_zset(self, node):
        if popped := self.call(node, "BZPOPMIN", "zset", BLOCK_MS / 1_000):
            self.done["zset"].append(popped[1])

    def take_from_stream(self, node):
        read = "XREADGROUP", "GROUP", "group", node, "COUNT", 5, "BLOCK", BLOCK_MS, "STREAMS", "stream", ">"
        for _, entries in self.call(node, *read) or []:
            assert self.call(node, "XACK", "stream", "group", *[entry for entry, _ in entries]) == len(entries)
            self.done["stream"] += [job for _, (_, job) in entries]

    def check_that_each_job_is_done_once(self):
        """Take the jobs that are left, and compare."""
        last = len(self.enqueued)
        for queue, take in zip(QUEUES, self.consumers, strict=True):
            for node in count():
                before = len(self.done[queue])
                take(node % self.cluster.nodes)
                if len(self.done[queue]) == before:
                    break
            assert sorted(self.done[queue]) == jobs_up_to(last), queue
        assert sorted(self.enqueued) == [*range(1, last + 1)]
        assert self.call(0, "SMEMBERS", "finished") == jobs_up_to(last)
        assert [job for _, (_, job) in self.call(0, "XRANGE", "stream", "-", "+")] == jobs_up_to(last)
        assert (self.call(0, "LLEN", "working"), self.call(0, "XPENDING", "stream", "group")[0]) == (0, 0)


@contextmanager
def blocked(cluster, node, pusher):
    """Keep a pop blocked on `node` throughout the block. Then serve it through the node `pusher`."""
    with closing(Wire(cluster.ports(node)["native"])) as wire:
        client = b"id=%d " % wire.ask("CLIENT", "ID")
        wire.send("BLPOP", "rare", 0)

        def is_blocked():
            (clients,) = ask(cluster, node, ("CLIENT", "LIST"))
            return any(line.startswith(client) and b" flags=b" in line for line in clients.splitlines())

        wait_until(is_blocked, "the pop is blocked")
        yield
        assert ask(cluster, pusher, ("RPUSH", "rare", "job")) == [1]
        assert wire.receive() == [b"rare", b"job"]


def replace_all(cluster, load, program, check_node):
    """Replace the nodes, with the leader last. Only the clients of the node that is being replaced pause."""
    for node in sorted(range(cluster.nodes), key=cluster.leader().__eq__):
        with blocked(cluster, (node + 1) % cluster.nodes, pusher=node), load.paused(node):
            cluster.replace(node, program)
        check_node(cluster, node)
        load.wait_for_progress()
        with load.paused(*range(cluster.nodes)):
            cluster.digests()


@contextmanager
def upgraded_under_load(queues, older, archive, check_node, *steps):
    """Replace all nodes, go back, replace them again, and switch the formats. The load continues during the block.

    `check_node` is called after each replacement. A backlog of jobs is left in the queues and in the archive.
    """
    cluster = queues.cluster
    queues.call(0, "XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
    with Load(cluster, queues.enqueue, *queues.consumers, *steps) as load:
        with archiving(cluster, older, archive):
            wait_for_report(cluster, "check_ms")
            replace_all(cluster, load, ROOT, check_node)
        with archiving(cluster, ROOT, archive):
            replace_all(cluster, load, older, check_node)
        with archiving(cluster, older, archive):
            replace_all(cluster, load, ROOT, check_node)
        with archiving(cluster, ROOT, archive):
            with blocked(cluster, 0, pusher=1):
                state.upgrade(cluster)
            yield
            load.wait_for_progress()
            load.stop()
            queues.check_that_each_job_is_done_once()
            queues.enqueued += ask(cluster, 0, *[("EVAL", ENQUEUE, 4, "last", *QUEUES)] * BACKLOG)
    cluster.digests()


def check_old_limit(cluster, node):
    fill, stored, _ = ask(cluster, node, ("EVAL", FILL, 1, "large"), ("EXISTS", "large1"), ("SET", "user", JSON))
    assert (type(fill), stored) == (str, 0), "release 0.5.0 could not apply a transaction of this size"


def test_queues_scripts_and_the_archive_survive_an_upgrade_and_a_downgrade(tmp_path):
    older, archive = check_out(HERE / "4954ad4a"), tmp_path / "archive"
    with MixedNodes(3, older) as cluster:
        queues = Queues(cluster)
        with upgraded_under_load(queues, older, archive, check_old_limit):
            assert ask(cluster, 2, ("EVAL", FILL, 1, "large"), ("SET", "marked", JSON)) == [1, b"OK"]

    queues.cluster = restored = PatientCluster(1)
    restored.launch("restore", str(archive))
    with restored:
        assert ask(restored, 0, ("TYPE", "user"), ("TYPE", "marked"), ("STRLEN", "large5")) == [
            b"hash",
            b"string",
            10**6,
        ]
        queues.check_that_each_job_is_done_once()
