"""Imports all target modules, so that TARGETS is complete."""

from __future__ import annotations

from tests.fuzzing import answers, files, http, json_bodies, logs, nodes, redis
from tests.fuzzing.target import TARGETS, Target

__all__ = ["TARGETS", "Target"]
MODULES = (json_bodies, http, redis, answers, nodes, logs, files)
