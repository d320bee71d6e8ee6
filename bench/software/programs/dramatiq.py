"""Dramatiq works off delayed messages, in two processes with eight threads each."""

from __future__ import annotations

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import dramatiq
from dramatiq import cli
from dramatiq.brokers.redis import RedisBroker

from bench.software.programs import SOCKET_TIMEOUT_S, backlog_job, payload_of

dramatiq.set_broker(RedisBroker(url=f"{os.environ['REDIS_URL']}?socket_timeout={SOCKET_TIMEOUT_S}"))


def job(number: int, payload: str) -> None:
    backlog_job(number, payload)


actor = dramatiq.actor(job)


def schedule(count: int) -> None:
    def send(number: int) -> None:
        actor.send_with_options(args=(number, payload_of(number)), delay=1)

    with ThreadPoolExecutor(32) as pool:
        list(pool.map(send, range(count)))


def work_off() -> None:
    sys.exit(cli.main(cli.make_argument_parser().parse_args([__name__, "--processes=2"])))
