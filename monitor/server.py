"""The monitor's process, which polls every node and serves the page in one event loop."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from functools import partial
from typing import NamedTuple

from monitor import limits, persistence
from monitor.alerts.manager import AlertManager
from monitor.app import create_app
from monitor.collector import Collector
from monitor.logins import LoginSessions
from monitor.persistence import StatePersister
from monitor.silence_api import SilenceApi
from monitor.silences import Silences
from monitor.state_api import StateFeed
from monitor.store import MonitorStore
from monitor.token_source import MonitorTokenSource
from vaultdb.api.http.server.standalone import serving
from vaultdb.api.http.server.wsgi import WsgiHandler
from vaultdb.config import ApiSettings, Config, MonitorSettings, NodeAddress
from vaultdb.errors import AddressTaken, ExitCode
from vaultdb.health.findings import Severity
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import hosts, known_members, tokens
from vaultdb.net.certificates import certificates_of
from vaultdb.net.tls import MONITOR, trust_of
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, ms_until, wall_ms
from vaultdb.runtime.logs import logger
from vaultdb.runtime.supervisor_link import SupervisorLink

_TICK_S = 0.1
LEADERLESS_SPEED_UP = 4
"""The factor by which polling speeds up while there is no leader, so that the next leader is noticed quickly."""


def run(config: Config, supervision: SupervisorLink) -> int:
    """Serve until `supervision.stopping`. Raises AddressTaken when the page's address cannot be bound."""
    with contextlib.ExitStack() as closing:
        listeners = [closing.enter_context(listener) for listener in _listen(config.monitor)]
        for listener in listeners:
            listener.setblocking(False)
        logger("monitor").info("serving", host=config.monitor.host, port=config.monitor.port)
        asyncio.run(_serve(config, supervision, listeners))
    return ExitCode.CLEAN


def _listen(settings: MonitorSettings) -> list[socket.socket]:
    try:
        return hosts.listen(settings.host, settings.port, limits.CONNECTIONS_MAX)
    except OSError as error:
        raise AddressTaken(f"the monitor cannot listen on {settings.address}: {error.strerror}") from error


async def _serve(config: Config, supervision: SupervisorLink, listeners: list[socket.socket]) -> None:
    certificates = certificates_of(config.security, MONITOR)
    collector = Collector(config)
    logins = (
        LoginSessions(partial(_check_token, collector), has_tls=config.security.has_tls)
        if config.security.tokens
        else None
    )
    store = MonitorStore(config.history_path, persistence.KEPT_MS)
    silences = Silences(store)
    silence_api = SilenceApi(silences, collector, store, logins)
    feed = StateFeed(collector, silence_api.records)
    handler = WsgiHandler(create_app(feed, logins, silence_api))
    settings = ApiSettings(
        connections_max=limits.CONNECTIONS_MAX,
        body_timeout_ms=limits.SEND_TIMEOUT_MS,
        idle_timeout_ms=limits.IDLE_TIMEOUT_MS,
    )
    persister = StatePersister(store, collector, wall_ms())
    components = _Components(collector, persister, feed, AlertManager(config, store, collector.tracker), silences)
    polling = asyncio.create_task(_poll_forever(components))
    try:
        async with serving(handler, listeners, settings, certificates):
            # The polling task only ends through a bug. The process must exit then, rather than keep serving stale data.
            while not (supervision.stopping or polling.done()):
                supervision.heartbeat()
                components.alerts.tick(monotonic_ns())
                store.tick(monotonic_ns())
                await asyncio.sleep(_TICK_S)
            feed.close()
    finally:
        polling.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await polling
        components.alerts.close()
        store.close()


async def _check_token(collector: Collector, token: str) -> bool | None:
    """Return whether the nodes let this token read their status, or None if no node answered the question.

    The root token is also accepted while the cluster is down.
    """
    for node in collector.nodes:
        client = StatusClient(
            node.address, limits.POLL_TIMEOUT_MS_MAX, trust_of(collector.config.security), token=token
        )
        try:
            await client.fetch()
            return True
        except NoAnswer as error:
            if error.rejects_token:
                return False
        finally:
            client.close()
    return True if tokens.digest_of(token) == collector.config.security.root_token_sha256 else None


class _Components(NamedTuple):
    """The parts of the monitor that are updated each time the nodes have been polled."""

    collector: Collector
    persister: StatePersister
    feed: StateFeed
    alerts: AlertManager
    silences: Silences


async def _poll_forever(components: _Components) -> None:
    collector = components.collector
    token = MonitorTokenSource(collector.config.security.token_file)
    timeout_ms = min(limits.POLL_TIMEOUT_MS_MAX, collector.poll_ms - collector.poll_ms // 10)
    clients: dict[NodeAddress, StatusClient] = {}
    poll_ns = collector.poll_ms * NS_PER_MS
    round_due_ns = sample_due_ns = monotonic_ns()
    try:
        while True:
            sample = monotonic_ns() >= sample_due_ns
            _update_clients(clients, collector, timeout_ms, token.current())
            if sample:
                sample_due_ns = max(sample_due_ns + poll_ns, monotonic_ns())
            await _poll_round(components, clients, sample=sample)
            pause_ns = poll_ns if collector.leader else poll_ns // LEADERLESS_SPEED_UP
            round_due_ns = max(round_due_ns + pause_ns, monotonic_ns())
            await asyncio.sleep(max(0.0, ms_until(round_due_ns)) / 1000)
    finally:
        for client in clients.values():
            client.close()


def _update_clients(
    clients: dict[NodeAddress, StatusClient], collector: Collector, timeout_ms: int, token: str
) -> None:
    """Create and close clients so that there is one for each current node, and give them all `token`."""
    wanted = {node.address for node in collector.nodes}
    for address in [address for address in clients if address not in wanted]:
        clients.pop(address).close()
    for address in wanted - clients.keys():
        clients[address] = StatusClient(address, timeout_ms, trust_of(collector.config.security))
    for client in clients.values():
        client.set_token(token)


async def _poll_round(components: _Components, clients: dict[NodeAddress, StatusClient], *, sample: bool) -> None:
    """Poll all nodes in parallel. Update the page and the alerts once all nodes have answered or SETTLE_MS has passed.
    If some polls take longer, update the page and the alerts again when those polls have ended.
    """
    polls = {asyncio.create_task(_poll(components.collector, client)) for client in clients.values()}
    _, late = await asyncio.wait(polls, timeout=limits.SETTLE_MS / 1000)
    _publish(components, sample=sample)
    if late:
        await asyncio.wait(late)
        _publish(components, sample=False)
    for poll in polls:
        poll.result()


async def _poll(collector: Collector, client: StatusClient) -> None:
    collector.record_poll(await client.observe(), monotonic_ns())


def _publish(components: _Components, *, sample: bool) -> None:
    """Evaluate the cluster's health, log and save the changes, and notify the alert receivers and the page's
    clients.
    """
    collector, silences, now_ms = components.collector, components.silences, wall_ms()
    silences.expire(now_ms)
    while silences.pending_events:
        collector.add_event(silences.pending_events.pop(0))
    collector.finish_round(monotonic_ns(), now_ms, sample=sample)
    if collector.members_version == collector.version:
        known_members.save(collector.config, collector.config.history_path, [node.address for node in collector.nodes])
    log = logger("monitor")
    for finding in collector.tracker.started:
        level = {Severity.CRITICAL: log.error, Severity.WARNING: log.warning}.get(finding.severity, log.info)
        level(finding.message(now_ms), code=finding.code, node=finding.node or None, cure=finding.advice or None)
    for ended in collector.tracker.resolved:
        subject = ended.finding
        log.info(f"resolved: {subject.what}", code=subject.code, lasted_s=round(ended.lasted_ms / 1000))
    components.persister.update(now_ms)
    is_silenced = partial(silences.covers, cluster=collector.cluster)
    components.alerts.update(collector.tracker, monotonic_ns(), now_ms, is_silenced)
    components.feed.publish()
