"""Snapshot transfer, for nodes that need entries which the leader's log no longer has.

sender.py, reader.py, verifier.py  making checkpoints, offering them and serving their pieces
receiver.py, fetcher.py, bulk.py   fetching an offered snapshot in a thread
store.py, installer.py             keeping received snapshots, and having storage install one
format.py                          names, and the messages on a bulk connection
"""
