"""The checks of `vaultdb doctor`: whether this machine has what its nodes need, even before they are started.

Measurements made here replace the corresponding fields of a node's status, so that the rules of `vaultdb.health` can
evaluate them.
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
from enum import StrEnum
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from vaultdb import __version__, limits
from vaultdb.cluster import discovery, preflight, processes
from vaultdb.cluster.view import ProbedNode
from vaultdb.config import Config, NodeConfig
from vaultdb.consensus.disk_speed import SLOW_MS
from vaultdb.errors import ConfigInvalid, VaultError
from vaultdb.health import remedies
from vaultdb.health.evaluation import evaluate
from vaultdb.health.findings import Severity
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer
from vaultdb.health.rules import machines
from vaultdb.net import hosts
from vaultdb.net.certificates import certificates_of, status_fields
from vaultdb.runtime import command_line, disks
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, wall_ms
from vaultdb.runtime.service import unit_of
from vaultdb.supervisor import memory, open_files
from vaultdb.supervisor.ownership import check_restored, check_space, lock_holder, nearest_existing
from vaultdb.wire import ordering

SYNCS = 9
"""The number of fdatasync calls that are timed to measure a disk's latency."""
_BLOCK = bytes(4 * limits.KIB)


class CheckLevel(StrEnum):
    OK = "ok"
    WARNING = "warning"
    ERROR = "error"


class DoctorCheck(NamedTuple):
    """The result of one check. The field names are those of `doctor --json`."""

    name: str
    verdict: CheckLevel
    text: str
    """The result and, if there is a problem, how to fix it."""
    command: str = ""
    """A shell command that helps with the problem, or empty."""
    host: str = ""
    """The machine on which to run the command, or empty for this one."""


def local_nodes(config: Config) -> list[NodeConfig]:
    """Return the nodes that have their data on this machine. If there are none, return the nodes whose configured host
    is this machine.
    """
    nodes = [config.node(address.id) for address in config.nodes]
    return [node for node in nodes if _has_data(node)] or [node for node in nodes if _is_local(node.me.host)]


def run_checks(config: Config, observer: Observer, chosen: Sequence[NodeConfig]) -> Iterator[DoctorCheck]:
    """Run all checks for the `chosen` nodes of this machine, and yield their results."""
    if config.exposure:
        yield DoctorCheck("configuration", CheckLevel.WARNING, config.exposure)
    else:
        yield DoctorCheck(
            "configuration", CheckLevel.OK, f"valid; nodes: {len(config.nodes)}, on this machine: {_names(chosen)}"
        )
    yield from _startup_checks(config, observer, chosen)
    yield _open_files(config, chosen)
    yield _memory(config, len(chosen))
    yield from _processor()
    yield from _health_checks(config, observer, chosen)


def sync_ms(directory: Path) -> float:
    """Measure the median fdatasync latency in `directory`, with an unnamed file that leaves nothing behind. Raises
    OSError.
    """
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
    except PermissionError:  # `_startup_checks` reports that
        return False


def _is_unreadable(path: Path) -> bool:
    """Return whether this user lacks the permission to read the file."""
    try:
        path.open("rb").close()
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def _owner(path: Path) -> str:
    """Return the name of the user who owns `path`, or "#UID", which `sudo -u` also accepts."""
    uid = nearest_existing(path).lstat().st_uid
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"#{uid}"


def _as_owner(path: Path, config: Config, observer: Observer) -> str:
    """Return a shell command that runs `doctor` as the owner of `path`. The command allows for that user having a
    different PATH and a different default data directory.
    """
    data = () if "--data" in observer.options else ("--data", str(config.data_path))
    return shlex.join(
        ["sudo", "-u", _owner(path), *command_line.absolute_program(), "doctor", *observer.options, *data]
    )


def _is_local(host: str) -> bool:
    try:
        return all(map(hosts.is_local_address, hosts.resolve(host)))
    except OSError:
        return False


def _startup_checks(config: Config, observer: Observer, chosen: Sequence[NodeConfig]) -> Iterator[DoctorCheck]:
    """Check for problems with data, ports and keys that would keep the nodes from starting."""
    unreadable = [node for node in chosen if _is_unreadable(node.lock_path)]
    stopped = [node for node in chosen if node not in unreadable and lock_holder(node.lock_path) is None]
    running = [node for node in chosen if node not in unreadable and node not in stopped]

    def check_data() -> None:
        preflight.check_data_complete(config)
        check_restored(config.data_path)
        for node in chosen:
            preflight.check_directory(config, node.name)
            check_space(node.data_dir)

    def check_keys() -> None:
        for node in chosen:
            preflight.check_keys(node)

    path = config.data_path
    try:
        yield _run_check("data", check_data, str(path), shlex.join(["df", "-h", str(nearest_existing(path))]))
    except OSError as error:
        message = f"{path} cannot be read: {error.strerror}; run this check as the user {_owner(path)}"
        yield DoctorCheck("data", CheckLevel.ERROR, message, _as_owner(path, config, observer))
    used = f"in use by {_names(running)} (running)" if running else ""
    free = f"free for {_names(stopped)}" if stopped else ""
    ports = ", ".join(filter(None, (used, free)))
    if unreadable:
        path = unreadable[0].lock_path
        message = (
            f"this user cannot determine the state of {_names(unreadable)}; run this check as the user {_owner(path)}"
        )
        yield DoctorCheck("ports", CheckLevel.WARNING, message, _as_owner(path, config, observer))
    if ports:
        yield _run_check("ports", lambda: preflight.check_ports_of(stopped), ports, "sudo ss -ltnp")
    yield _run_check("keys", check_keys, "usable" if config.security.has_tls else "none are configured")


def _run_check(name: str, check: Callable[[], None], if_ok: str, command: str = "") -> DoctorCheck:
    """Run `check`. The result is an error if it raises VaultError, and otherwise has the text `if_ok`."""
    try:
        check()
    except VaultError as error:
        return DoctorCheck(name, CheckLevel.ERROR, str(error), command)
    return DoctorCheck(name, CheckLevel.OK, if_ok)


def _open_files(config: Config, chosen: Sequence[NodeConfig]) -> DoctorCheck:
    """Check the open file limit of a running node or, if none is running, of this shell."""
    whose, allowed, unit = "this shell", resource.getrlimit(resource.RLIMIT_NOFILE)[1], None
    for node in chosen:
        for supervisor in processes.of_node(node)[:1]:
            try:
                whose, allowed = node.name, psutil.Process(supervisor.pid).rlimit(psutil.RLIMIT_NOFILE)[1]
                unit = unit_of(supervisor.pid)
            except psutil.Error:  # it belongs to another user
                continue
    wanted = open_files.open_files_needed(config.api.connections_max)
    if allowed == resource.RLIM_INFINITY:
        return DoctorCheck("open files", CheckLevel.OK, f"{whose} has no limit")
    if allowed >= wanted:
        return DoctorCheck("open files", CheckLevel.OK, f"{whose} has a limit of {allowed:,}")
    text = f"{whose} has a limit of {allowed:,}, but a node may need {wanted:,}"
    if unit is None:
        advice = f"raise the hard limit (ulimit -Hn) to {open_files.OPEN_FILES_MAX} where the node is started"
        return DoctorCheck("open files", CheckLevel.WARNING, f"{text}; {advice}")
    advice = f"set LimitNOFILE={open_files.OPEN_FILES_MAX} in its unit"
    return DoctorCheck(
        "open files",
        CheckLevel.WARNING,
        f"{text}; {advice}",
        ("" if unit.is_users else "sudo ") + unit.systemctl("edit"),
    )


def _memory(config: Config, nodes: int) -> DoctorCheck:
    config = memory.with_api_cache_share(config, nodes)
    caches, limit = nodes * memory.caches_bytes(config), memory.limit_bytes()
    if limit is None:
        return DoctorCheck("memory", CheckLevel.OK, f"the caches use up to {caches >> 20:,} MiB")
    sizes = f"the caches use up to {caches >> 20:,} MiB of {limit >> 20:,} MiB"
    if memory.fit_to_memory(config, nodes) != config:
        percent = config.supervisor.caches_percent
        advice = "lower api.cache_bytes or storage.block_cache_bytes, or add memory"
        return DoctorCheck(
            "memory", CheckLevel.WARNING, f"{sizes}, so nodes reduce them to {percent} % of the memory; {advice}"
        )
    if caches >= limit:
        return DoctorCheck("memory", CheckLevel.ERROR, f"{sizes}; lower api.cache_bytes or storage.block_cache_bytes")
    return DoctorCheck("memory", CheckLevel.OK, sizes)


def _processor() -> Iterator[DoctorCheck]:
    if not ordering.is_supported():
        cause = "needs libatomic1 and a 64-bit Python" if platform.machine() == "aarch64" else "is not x86-64 or ARM64"
        effect = "so local reads are disabled; reads are correct, but slower"
        yield DoctorCheck("processor", CheckLevel.WARNING, f"{platform.machine()} {cause}, {effect}")


def _unwritable(node: NodeConfig, error: OSError, observer: Observer) -> DoctorCheck:
    """Return the error for a data directory that cannot be written. If another user owns the directory and permission
    was denied, it suggests running the check as that user.
    """
    text = f"cannot write to {node.data_dir}: {error.strerror}"
    directory = nearest_existing(node.data_dir)
    if isinstance(error, PermissionError) and directory.lstat().st_uid != os.geteuid():
        command = _as_owner(directory, node.config, observer)
        return DoctorCheck(
            "disk speed", CheckLevel.ERROR, f"{text}; run this check as the user {_owner(directory)}", command
        )
    return DoctorCheck("disk speed", CheckLevel.ERROR, text, shlex.join(["namei", "-l", str(directory)]))


def _health_checks(config: Config, observer: Observer, chosen: Sequence[NodeConfig]) -> Iterator[DoctorCheck]:
    """Check disks, certificates and clocks with the health rules. Then check which releases the nodes run, and whether
    the backup directory is readable.
    """
    views = {view.node.name: view for view in discovery.discover(config).nodes}
    here: list[NodeObservation] = []
    for node in chosen:
        try:
            here.append(_measure_node(node, views.get(node.name)))
        except OSError as error:
            yield _unwritable(node, error, observer)
    names = {node.name for node in chosen}
    others = [view for name, view in views.items() if name not in names]
    cluster = ClusterObservation((*here, *(view.observation for view in others)), wall_ms(), observer)
    findings = evaluate(cluster)
    for codes, if_ok in (*_machine_checks(config, here), ((machines.CLOCK_OFF,), _clocks(others, observer))):
        found = [one for one in findings if one.code in codes and (one.node in names or one.code == machines.CLOCK_OFF)]
        for finding in found:
            verdict = CheckLevel.ERROR if finding.severity is Severity.CRITICAL else CheckLevel.WARNING
            host = "" if finding.node in names else finding.remedy.host
            yield DoctorCheck(if_ok.name, verdict, finding.message(cluster.now_ms), finding.remedy.command, host)
        if not found:
            yield if_ok
    yield from _releases(list(views.values()), cluster, names)
    if config.backup.target_dir:
        yield _backups(config.backup.target_dir, here)


def _backups(directory: str, here: Sequence[NodeObservation]) -> DoctorCheck:
    """Check that the backup directory is readable. If a local node is running, its report is used, because the node may
    run as a different user than this command.
    """
    reported = [observed.status.machine.backups for observed in here if observed.status is not None]
    faults = [one.fault or "" for one in reported if one is not None]
    if not faults:
        try:
            os.stat(f"{directory}/.")  # the dot also tests the permission to enter it
        except FileNotFoundError:
            sudo = [] if os.access(nearest_existing(Path(directory)), os.W_OK) else ["sudo"]
            text = f"{directory} does not exist, so no node on this machine reports missing backups"
            return DoctorCheck("backups", CheckLevel.WARNING, text, shlex.join([*sudo, "mkdir", "-p", directory]))
        except OSError as error:
            faults = [error.strerror or str(error)]
    if any(faults):
        message = f"{directory} cannot be read: {max(faults)}; the user that runs the node needs access to it"
        return DoctorCheck("backups", CheckLevel.WARNING, message, shlex.join(["namei", "-l", directory]))
    return DoctorCheck("backups", CheckLevel.OK, f"{directory} can be read")


def _measure_node(node: NodeConfig, view: ProbedNode | None) -> NodeObservation:
    """Return an observation of the node in which the disk and certificate fields are measured now. Raises OSError."""
    now_ms, directory = wall_ms(), nearest_existing(node.data_dir)
    typical_ms, free_bytes = sync_ms(directory), disks.free_bytes(directory)
    expiry = fault = None
    with contextlib.suppress(ConfigInvalid):  # `_startup_checks` has reported that
        if (certificates := certificates_of(node.config.security, node.name)) is not None:
            expiry, fault = certificates.validity()
    reported = {} if view is None or view.status is None else view.status.document.to_json()
    consensus = (reported.get("consensus") or {}) | {
        "sync": {"typical_ms": typical_ms, "since_ms": now_ms if typical_ms >= SLOW_MS else None},
        "disk_free_bytes": free_bytes,
        "disk_full": free_bytes < node.config.disk.reserve_bytes,
    }
    api = (reported.get("api") or {}) | {"time_ms": now_ms}
    api["machine"] = (api.get("machine") or {}) | {"certificate": status_fields(expiry, fault)}
    return NodeObservation(address=node.me, status=parse_status(reported | {"consensus": consensus, "api": api}))


def _machine_checks(config: Config, here: Sequence[NodeObservation]) -> Iterator[tuple[tuple[str, ...], DoctorCheck]]:
    """Yield a pair for each check of this machine: the codes of the health problems that make it fail, and the result
    to show if none of them is found.
    """
    statuses = [observed.status for observed in here if observed.status is not None]
    if not statuses:
        return
    typical_ms = max(status.sync.typical_ms for status in statuses if status.sync is not None)
    free_bytes = min(status.disk_free_bytes or 0 for status in statuses)
    yield (machines.SLOW_DISK,), DoctorCheck("disk speed", CheckLevel.OK, f"a sync takes {typical_ms:.1f} ms")
    free = f"{free_bytes >> 20:,} MiB are free"
    yield (machines.DISK_FULL, machines.DISK_FILLS), DoctorCheck("disk space", CheckLevel.OK, free)
    if config.security.has_tls:
        are_read = all(status.machine.certificate_ends_ms is not None for status in statuses)
        if_ok = DoctorCheck("certificates", CheckLevel.OK, "valid for client connections")
        unread = DoctorCheck("certificates", CheckLevel.WARNING, "not checked, since they cannot be read")
        yield (machines.CERTIFICATE,), if_ok if are_read else unread


def _clocks(others: Sequence[ProbedNode], observer: Observer) -> DoctorCheck:
    """Return the result to show for the clock check when no difference between clocks was found. It is a warning if the
    cluster has nodes on other machines and none of them answered, because the clocks could not be compared.
    """
    answering = [view.node for view in others if view.status is not None]
    if answering or not others:
        message = f"in sync with {_names(answering)}" if answering else "all nodes are on this machine"
        return DoctorCheck("clocks", CheckLevel.OK, message)
    why = next((f" ({view.error})" for view in others if view.error), "")
    message = f"not compared, because no other node reported its time{why}; start the other nodes, and check again"
    return DoctorCheck("clocks", CheckLevel.WARNING, message, observer.command("doctor"))


def _releases(views: Sequence[ProbedNode], cluster: ClusterObservation, here: Collection[str]) -> Iterator[DoctorCheck]:
    """Warn about nodes whose release differs from the release that is installed on this machine."""
    reported = [(view, view.status.version) for view in views if view.status is not None and view.status.version]
    different = [(view, version) for view, version in reported if version != __version__]
    for view, version in different:
        command = remedies.reinstall(cluster, view.observation).command if view.node.name in here else ""
        message = (
            f"{view.node.name} runs {version}, but {__version__} is installed here; see docs/operating/upgrading.md"
        )
        yield DoctorCheck("release", CheckLevel.WARNING, message, command)
    if not different:
        yield DoctorCheck("release", CheckLevel.OK, __version__)
