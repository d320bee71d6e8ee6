"""Collections written by an earlier program version read the same as before, and can be changed."""

import pytest

from tests.released import collection_data, state
from tests.released.releases import read

pytestmark = [pytest.mark.system, pytest.mark.long]

CHANGES = {
    "RPOP {}list": b"\xff\x00",
    "SREM {}set m00000000000000000007": 1,
    "PERSIST {}set": 1,
    "HDEL {}hash m00000000000000000006": 1,
    "ZINCRBY {}zset 1 m00000000000000000007": b"-3.5",
    "XAUTOCLAIM {}stream group other 0 0 JUSTID": [b"0-0", [b"0-1", b"3-1", b"4-1"], [b"2-1"]],
    "XADD {}stream 29-* field value": b"29-2",
    "DEL {}staged": 1,
}


@pytest.mark.parametrize("folder", collection_data.FOLDERS, ids=lambda folder: folder.name)
def test_collections_are_whole_and_writable(folder, tmp_path):
    recorded = read(folder, collection_data.COLLECTIONS)
    with state.running_on(state.unpack(folder, "collections", tmp_path)) as cluster:
        for node in range(state.NODES):
            assert collection_data.answers(cluster, node, recorded["answers"]) == recorded["answers"]
        assert cluster.request(1, "GET", "/cluster/version").json["in_use"] == recorded["in_use"]
        for prefix in collection_data.PREFIXES:
            requests = [change.format(prefix).split() for change in CHANGES]
            assert collection_data.ask(cluster, 0, *requests) == [*CHANGES.values()]
        cluster.digests()
