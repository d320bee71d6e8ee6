"""The tree behaves like a list or a sorted dict, leaves no page behind, and touches few pages."""

import random
from bisect import bisect_left

import pytest

from tests.btree.store import PageStore, use_tiny_pages
from vaultdb.btree.collection import Collection


def change_list(rng, tree, model):
    rank = rng.choice([0, len(model), rng.randint(0, len(model))])
    values = [rng.randbytes(rng.choice([0, 2, 5, 40])) for _ in range(rng.choice([1, 1, 1, 20]))]
    if rank < len(model) and rng.random() < 0.3:
        tree.assign(rank, values[0])
        model[rank] = b"", values[0]
    else:
        tree.insert(rank, values)
        model[rank:rank] = [(b"", value) for value in values]


def change_map(rng, tree, model):
    mapping = dict(model)
    for key in tree.prefetched([bytes(rng.choices(b"\0ab\xff", k=rng.randrange(7))) for _ in range(8)]):
        assert (tree.get(key), tree.rank(key)) == (mapping.get(key), bisect_left(sorted(mapping), key))
        if rng.random() < 0.3:
            assert tree.delete(key) == mapping.pop(key, None)
        else:
            value = rng.randbytes(rng.choice([0, 1, 1, 40]))
            assert tree.put(key, value) == mapping.get(key)
            mapping[key] = value
    if rng.random() < 0.1:
        last = max(mapping, default=b"")
        added = {last + bytes([number]): rng.randbytes(rng.choice([0, 1, 40])) for number in range(rng.randrange(9))}
        tree.extend(added.items())
        mapping |= added
    model[:] = sorted(mapping.items())


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("change", [change_list, change_map])
def test_random_changes_match_a_model(monkeypatch, change, seed):
    use_tiny_pages(monkeypatch)
    rng, store, model = random.Random(seed), PageStore(), []
    collection = Collection.new("hash", store)
    for _ in range(400):
        original, before, collection = collection, list(model), collection.fork()
        (tree,) = collection.trees
        start, stop = sorted(rng.choice([0, len(model), *rng.choices(range(len(model) + 1), k=4)]) for _ in "ab")
        assert list(tree.items(start, stop, reverse=True)) == model[start:stop][::-1]
        assert tree.size_between(start, stop) == sum(len(key + value) + 4 for key, value in model[start:stop])
        if rng.random() < 0.1:
            tree.remove(start, stop)
            del model[start:stop]
        elif start < len(model) and rng.random() < 0.3:
            assert tree.at(start) == tree.pop(start) == model.pop(start)
        else:
            change(rng, tree, model)
        assert list(original.trees[0].items()) == before
        assert len(collection) == len(model)
        if rng.random() < 0.3:
            collection = store.commit(collection)


@pytest.fixture
def store():
    return PageStore()


def large_map(store, count=30_000):
    collection = Collection.new("hash", store)
    collection.trees[0].extend((b"%06d" % number, bytes(100)) for number in range(count))
    return store.commit(collection)


def test_extending_a_tree_fills_its_leaves(store):
    (tree,) = large_map(store, 1_800).trees
    assert [len(keys) for keys, _ in tree.chunks(0, len(tree))] == [18] * 100


def test_a_range_is_removed_without_reading_it(store):
    collection = large_map(store)
    collection.trees[0].remove(3, 29_997)
    assert store.loaded < 30 < 1_000 < len(store.rows)
    assert len(store.commit(collection)) == 6
    assert len(store.rows) <= 6


def test_scattered_keys_are_fetched_one_level_at_a_time(store):
    (tree,) = large_map(store).trees
    list(tree.prefetched([b"%06d" % number for number in range(0, 30_000, 150)]))
    assert store.calls == tree.root.height


def test_sparse_leaves_are_merged(store):
    collection = large_map(store, 2_000)
    for number in random.Random(0).sample(range(2_000), 1_900):
        collection.trees[0].delete(b"%06d" % number)
    store.commit(collection)
    assert len(store.rows) < 20


@pytest.mark.parametrize("at_end", [False, True])
def test_pushes_leave_full_pages_and_write_one_path(store, at_end):
    collection = Collection.new("list", store)
    for length in range(2_001):
        collection.trees[0].insert(length * at_end, [bytes(98)])
    collection = store.commit(collection)
    assert len(store.rows) == 101 + 4
    collection.trees[0].insert(2_001 * at_end, [b"x"])
    assert len(collection.changes(store.new_name).pages) == 2


@pytest.mark.parametrize("member", [b"%02d" + bytes(20_000), bytes(20_000) + b"%02d"], ids=["different", "similar"])
def test_large_members_stay_out_of_the_root(store, member):
    collection, present = Collection.new("set", store), set()
    for number in random.Random(0).choices(range(30), k=120):
        (tree,) = collection.trees
        (tree.delete if number in present else tree.put)(member % number)
        present ^= {number}
        assert len(collection.changes(store.new_name).root) < 1_000
        collection = store.commit(collection)
        assert [key for key, _ in collection.trees[0].items()] == [member % one for one in sorted(present)]


def test_the_stored_format(monkeypatch, store):
    use_tiny_pages(monkeypatch)
    collection = Collection.new("set", store)
    collection.trees[0].extend([(b"a" * 20, b""), (b"b" * 20, b"")])
    changes = collection.changes(iter([b"1" * 12, b"2" * 12]).__next__)
    top = b"\x94\x01\x92\xc4\x00\xc4\x01b\x92\x01\x01\x92\x18\x18"
    assert changes.root == b"\0\0\0\x02" + b"1" * 12 + b"2" * 12 + b"\x93\xa3set\xc4\x00\x91" + top
    assert changes.pages[0][1] == b"\0\0\0\0\x93\x00\x91\xc4\x14" + b"a" * 20 + b"\x01"
