"""Checks what nodes need of this machine, before their first user comes.

What is measured here takes the place of what a node tells of itself, so that the rules of vaultdb/health judge it.
"""

from __future__ import annotations

import contextlib
import os
import platform
import pwd
import resource
import shlex
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from enum import StrEnum
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from vaultdb import __version__, disks, hosts, limits, typed
from vaultdb.certificates import certificates_of
from vaultdb.clock import NS_PER_MS, monotonic_ns, wall_ms
from vaultdb.cluster import discovery, preflight, processes
from vaultdb.cluster.view import NodeView
from vaultdb.config import Config, NodeConfig
from vaultdb.consensus.disk_speed import SLOW_MS
from vaultdb.errors import ConfigInvalid, VaultError
from vaultdb.health import commands, machines
from vaultdb.health.cluster import Cluster, Observer, Seen
from vaultdb.health.findings import Severity
from vaultdb.health.judge import judge
from vaultdb.health.reading import Sync, read_status
from vaultdb.service import unit_of
from vaultdb.supervisor import memory, open_files
from vaultdb.supervisor.ownership import check_restored, check_space, lock_holder, nearest_existing
from vaultdb.wire import applied

SYNCS = 9
"""The number of syncs that are measured."""
_BLOCK = bytes(4 * limits.KIB)


class Verdict(StrEnum):
    OK = "ok"
    WARNING = "warning"
    ERROR = "error"


class Check(NamedTuple):
    name: str
    verdict: Verdict
    text: str
    """The result and, if something is wrong, the cure."""
    command: str = ""
    """Empty: there is nothing to type."""
    host: str = ""
    """The machine on which to run the command, or empty for this one."""


def nodes_here(config: Config) -> list[NodeConfig]:
    """Those that have their data on this machine or, if there are none, whose host it is."""
    nodes = [config.node(address.id) for address in config.nodes]
    return [node for node in nodes if _has_data(node)] or [node for node in nodes if _is_here(node.me.host)]


def examine(config: Config, observer: Observer, chosen: Sequence[NodeConfig]) -> Iterator[Check]:
    """`chosen`: the nodes of this machine."""
    if config.exposure:
        yield Check("configuration", Verdict.WARNING, config.exposure)
    else:
        yield Check("configuration", Verdict.OK, f"{len(config.nodes)} nodes; here {_names(chosen)}")
    yield from _start(config, observer, chosen)
    yield _open_files(config, chosen)
    yield _memory(config, len(chosen))
    yield from _processor()
    yield from _compared(config, observer, chosen)


def sync_ms(directory: Path) -> float:
    """How long a sync typically takes there. The file has no name, so nothing can be left of it. Raises OSError."""
    took_ns = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(_BLOCK)
        os.fsync(file.fileno())
        for _ in range(SYNCS):
            began_ns = monotonic_ns()
            os.pwrite(file.fileno(), _BLOCK, 0)
            os.fdatasync(file.fileno())
            took_ns.append(monotonic_ns() - began_ns)
    return median(took_ns) / NS_PER_MS


def _names(nodes: Sequence[NodeConfig]) -> str:
    return ", ".join(node.name for node in nodes)


def _has_data(node: NodeConfig) -> bool:
    try:
        return node.data_dir.is_dir()
    except PermissionError:  # `_start` says so
        return False


def _is_closed(path: Path) -> bool:
    """Whether this user may not read the file."""
    try:
        path.open("rb").close()
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def _owner(path: Path) -> str:
    """The name of the user to whom it belongs, or what `sudo -u` takes in its place."""
    uid = nearest_existing(path).lstat().st_uid
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"#{uid}"


def _as_owner(path: Path, config: Config, observer: Observer) -> str:
    """Return this command for the owner of `path`, who has another PATH and another default data directory."""
    data = () if "--data" in observer.options else ("--data", str(config.data_path))
    return shlex.join(["sudo", "-u", _owner(path), *typed.absolute_program(), "doctor", *observer.options, *data])


def _is_here(host: str) -> bool:
    try:
        return all(map(hosts.is_here, hosts.numeric(host)))
    except OSError:
        return False


def _start(config: Config, observer: Observer, chosen: Sequence[NodeConfig]) -> Iterator[Check]:
    """Faults that would keep the nodes from starting."""
    closed = [node for node in chosen if _is_closed(node.lock_path)]
    stopped = [node for node in chosen if node not in closed and lock_holder(node.lock_path) is None]
    running = [node for node in chosen if node not in closed and node not in stopped]

    def check_data() -> None:
        preflight.check_data_complete(config)
        check_restored(config.data_path)
        for node in chosen:
            check_space(node.data_dir)

    def check_keys() -> None:
        for node in chosen:
            preflight.check_keys(node)

    path = config.data_path
    try:
        yield _tried("data", check_data, str(path), shlex.join(["df", "-h", str(nearest_existing(path))]))
    except OSError as error:
        sentence = f"{path} cannot be read: {error.strerror}; check as the user {_owner(path)}"
        yield Check("data", Verdict.ERROR, sentence, _as_owner(path, config, observer))
    used = f"{_names(running)} running" if running else ""
    free = f"free for {_names(stopped)}" if stopped else ""
    ports = ", ".join(filter(None, (used, free)))
    if closed:
        path = closed[0].lock_path
        sentence = f"this user cannot see which of these run: {_names(closed)}; check as the user {_owner(path)}"
        yield Check("ports", Verdict.WARNING, sentence, _as_owner(path, config, observer))
    if ports:
        yield _tried("ports", lambda: preflight.check_ports_of(stopped), ports, "sudo ss -ltnp")
    yield _tried("keys", check_keys, "usable" if config.security.has_tls else "none are configured")


def _tried(name: str, check: Callable[[], None], well: str, command: str = "") -> Check:
    try:
        check()
    except VaultError as error:
        return Check(name, Verdict.ERROR, str(error), command)
    return Check(name, Verdict.OK, well)


def _open_files(config: Config, chosen: Sequence[NodeConfig]) -> Check:
    """The limit of a node that runs, else that of this shell."""
    whose, allowed, unit = "this shell", resource.getrlimit(resource.RLIMIT_NOFILE)[1], None
    for node in chosen:
        for supervisor in processes.of_node(node)[:1]:
            try:
                whose, allowed = node.name, psutil.Process(supervisor.pid).rlimit(psutil.RLIMIT_NOFILE)[1]
                unit = unit_of(supervisor.pid)
            except psutil.Error:  # it belongs to another user
                continue
    wanted = open_files.wanted(config.api.connections_max)
    if allowed == resource.RLIM_INFINITY:
        return Check("open files", Verdict.OK, f"{whose} may have any number")
    if allowed >= wanted:
        return Check("open files", Verdict.OK, f"{whose} may have {allowed:,}")
    text = f"{whose} may have {allowed:,}, and a node may need {wanted:,}"
    if unit is None:
        cure = f"raise the hard limit (ulimit -Hn) to {open_files.OPEN_FILES_MAX} where the node is started"
        return Check("open files", Verdict.WARNING, f"{text}; {cure}")
    cure = f"set LimitNOFILE={open_files.OPEN_FILES_MAX} in its unit"
    return Check(
        "open files", Verdict.WARNING, f"{text}; {cure}", ("" if unit.is_users else "sudo ") + unit.systemctl("edit")
    )


def _memory(config: Config, nodes: int) -> Check:
    config = memory.grown(config, nodes)
    caches, limit = nodes * memory.caches_bytes(config), memory.limit_bytes()
    if limit is None:
        return Check("memory", Verdict.OK, f"the caches take up to {caches >> 20:,} MiB")
    sizes = f"the caches take up to {caches >> 20:,} MiB of {limit >> 20:,}"
    if memory.fitted(config, nodes) != config:
        percent = config.supervisor.caches_percent
        cure = "set smaller ones in [api] and [storage], or add memory"
        return Check("memory", Verdict.WARNING, f"{sizes}, so nodes reduce them to {percent} %; {cure}")
    if caches >= limit:
        return Check("memory", Verdict.ERROR, f"{sizes}; set smaller ones in [api] and [storage]")
    return Check("memory", Verdict.OK, sizes)


def _processor() -> Iterator[Check]:
    if not applied.is_supported():
        effect = "so the api's cache and its use of the leader's lease are off; reads are correct, but slower"
        yield Check("processor", Verdict.WARNING, f"{platform.machine()} is not x86-64, {effect}")


def _unwritable(node: NodeConfig, error: OSError, observer: Observer) -> Check:
    """Another user can only help if the directory belongs to that user."""
    text = f"{node.data_dir} cannot be written to: {error.strerror}"
    directory = nearest_existing(node.data_dir)
    if isinstance(error, PermissionError) and directory.lstat().st_uid != os.geteuid():
        command = _as_owner(directory, node.config, observer)
        return Check("disk speed", Verdict.ERROR, f"{text}; check as the user {_owner(directory)}", command)
    return Check("disk speed", Verdict.ERROR, text, shlex.join(["namei", "-l", str(directory)]))


def _compared(config: Config, observer: Observer, chosen: Sequence[NodeConfig]) -> Iterator[Check]:
    """Disks, certificates, clocks and releases."""
    views = {view.node.name: view for view in discovery.look(config).nodes}
    here: list[Seen] = []
    for node in chosen:
        try:
            here.append(_measured(node, views.get(node.name)))
        except OSError as error:
            yield _unwritable(node, error, observer)
    names = {node.name for node in chosen}
    others = [view for name, view in views.items() if name not in names]
    cluster = Cluster((*here, *(view.seen for view in others)), wall_ms(), observer)
    findings = judge(cluster)
    for codes, well in (*_of_machine(config, here), ((machines.CLOCK_OFF,), _clocks(others, observer))):
        found = [one for one in findings if one.code in codes and (one.node in names or one.code == machines.CLOCK_OFF)]
        for finding in found:
            verdict = Verdict.ERROR if finding.severity is Severity.CRITICAL else Verdict.WARNING
            host = "" if finding.node in names else finding.order.host
            yield Check(well.name, verdict, finding.sentence(cluster.now_ms), finding.order.command, host)
        if not found:
            yield well
    yield from _releases(list(views.values()), cluster, names)
    if config.backup.target_dir:
        yield _backups(config.backup.target_dir, here)


def _backups(directory: str, here: Sequence[Seen]) -> Check:
    """A running node knows better than this user whether it may look there."""
    told = [seen.status.machine.backups for seen in here if seen.status is not None]
    faults = [one.fault for one in told if one is not None]
    if not faults:
        try:
            os.stat(f"{directory}/.")  # the dot: whether it may be entered, too
        except FileNotFoundError:
            sudo = [] if os.access(nearest_existing(Path(directory)), os.W_OK) else ["sudo"]
            text = f"{directory} does not exist, so no node on this machine reports missing backups"
            return Check("backups", Verdict.WARNING, text, shlex.join([*sudo, "mkdir", "-p", directory]))
        except OSError as error:
            faults = [error.strerror or str(error)]
    if any(faults):
        sentence = f"{directory} cannot be read: {max(faults)}; the user of the node needs access to it"
        return Check("backups", Verdict.WARNING, sentence, shlex.join(["namei", "-l", directory]))
    return Check("backups", Verdict.OK, f"{directory} can be read")


def _measured(node: NodeConfig, view: NodeView | None) -> Seen:
    """The status of the node, with figures that are measured now. Raises OSError."""
    now_ms, directory = wall_ms(), nearest_existing(node.data_dir)
    typical_ms, free_bytes = sync_ms(directory), disks.free_bytes(directory)
    told = None if view is None else view.status
    told = told or read_status({"node": node.name})
    machine = told.machine
    ends_ms = fault = None
    with contextlib.suppress(ConfigInvalid):  # `_start` has said so
        if (certificates := certificates_of(node.config.security, node.name)) is not None:
            ends_ms, fault = certificates.validity()
    machine = replace(machine, certificate_ends_ms=ends_ms, certificate_fault=fault)
    status = replace(
        told,
        time_ms=now_ms,
        sync=Sync(typical_ms, now_ms if typical_ms >= SLOW_MS else None),
        disk_free_bytes=free_bytes,
        disk_full=free_bytes < node.config.disk.reserve_bytes,
        machine=machine,
    )
    return Seen(address=node.me, status=status)


def _of_machine(config: Config, here: Sequence[Seen]) -> Iterator[tuple[tuple[str, ...], Check]]:
    """The codes of findings, and what to say if there are none."""
    statuses = [seen.status for seen in here if seen.status is not None]
    if not statuses:
        return
    typical_ms = max(status.sync.typical_ms for status in statuses if status.sync is not None)
    free_bytes = min(status.disk_free_bytes or 0 for status in statuses)
    yield (machines.SLOW_DISK,), Check("disk speed", Verdict.OK, f"a sync takes {typical_ms:.1f} ms")
    free = f"{free_bytes >> 20:,} MiB are free"
    yield (machines.DISK_FULL, machines.DISK_FILLS), Check("disk space", Verdict.OK, free)
    if config.security.has_tls:
        are_read = all(status.machine.certificate_ends_ms is not None for status in statuses)
        well = Check("certificates", Verdict.OK, "callers accept them")
        unread = Check("certificates", Verdict.WARNING, "not checked, since they cannot be read")
        yield (machines.CERTIFICATE,), well if are_read else unread


def _clocks(others: Sequence[NodeView], observer: Observer) -> Check:
    """The sentence for clocks that agree."""
    answering = [view.node for view in others if view.answer is not None]
    if answering or not others:
        sentence = f"the same on {_names(answering)}" if answering else "all nodes are on this machine"
        return Check("clocks", Verdict.OK, sentence)
    why = next((f" ({view.silence})" for view in others if view.silence), "")
    sentence = f"not compared, since no other node tells its time{why}; start the others, and check again"
    return Check("clocks", Verdict.WARNING, sentence, observer.command("doctor"))


def _releases(views: Sequence[NodeView], cluster: Cluster, here: Collection[str]) -> Iterator[Check]:
    """Nodes that run another release than the one that is installed here."""
    told = [(view, view.status.version) for view in views if view.status is not None and view.status.version]
    odd = [(view, version) for view, version in told if version != __version__]
    for view, version in odd:
        command = commands.reinstall(cluster, view.seen).command if view.node.name in here else ""
        sentence = f"{view.node.name} runs {version}, and {__version__} is installed here; see docs/upgrading.md"
        yield Check("release", Verdict.WARNING, sentence, command)
    if not odd:
        yield Check("release", Verdict.OK, __version__)
