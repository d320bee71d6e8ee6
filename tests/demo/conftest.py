"""The demo runs on a real cluster, like the system tests."""

from tests.system.conftest import fresh_cluster

__all__ = ["fresh_cluster"]
