"""The implementation of `vaultdb import`."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Callable
from typing import Any, cast

import click

from vaultdb import limits
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.transfer import common, redis_copy
from vaultdb.errors import VaultError
from vaultdb.files import importer, journal, sources
from vaultdb.files.importer import CheckResult
from vaultdb.files.journal import ImportJournal
from vaultdb.files.layout import ImportOptions
from vaultdb.files.part_writer import MixedSink, Pipelined
from vaultdb.files.records import RecordError, UnreadableFile, pluralize
from vaultdb.files.sources import ImportSource
from vaultdb.files.store import TransferStore

_PROGRESS_BYTES_MIN = limits.MIB
"""A file smaller than this is checked without a progress bar, because the check finishes quickly."""


def run(
    options: ClusterOptions, nodes: str | None, cacert: str | None, file: str, kind: str | None,
    import_options: ImportOptions,
    *, last_wins: bool, skip_bad: bool, only_check: bool, resume: bool, restart: bool, as_json: bool,
) -> None:  # fmt: skip
    report: dict[str, Any] = {"file": file, "rows": 0, "written": 0, "revision": None, "faults_all": 0, "faults": []}
    with (
        common.json_report_on_error(report, as_json=as_json),
        common.errors_prefixed_with(f"cannot import {'standard input' if file == '-' else file}"),
        contextlib.ExitStack() as stack,
    ):
        # Connect first, so that a missing cluster is reported before a large file is checked for minutes.
        cluster = None if only_check else stack.enter_context(common.open_store(options, nodes, cacert))
        source = stack.enter_context(
            sources.open_source(file, sys.stdin.buffer, cast("sources.FileFormat | None", kind), import_options)
        )
        click.echo(f"{file}: {source.describe()}", err=as_json or not only_check)
        report |= source.document()
        with common.progress_bar("check", source.size_bytes, "bytes", _PROGRESS_BYTES_MIN) as advance:
            checked = importer.check(source, last_wins=last_wins, advance=advance)
        report |= {"rows": checked.records, "faults_all": checked.faults_all}
        report["faults"] = [_fault_fields(fault) for fault in checked.faults]
        if checked.faults:
            _print_faults(file, checked)
        for note in checked.notes:
            click.echo(f"{file}: {note}", err=True)
        if refusal := _refusal(checked, skip_bad=skip_bad):
            raise UnreadableFile(refusal)
        if cluster is None:
            message = f"{file}: {pluralize(checked.records, 'row')} can be written. Nothing was written yet."
        else:
            _write(
                *cluster,
                lambda: stack.enter_context(redis_copy.target(options, nodes, cacert)),
                source,
                checked,
                report,
                resume=resume,
                restart=restart,
            )
            if report["written"] and not report["revision"]:
                message = f"{file}: there was nothing to write, because an earlier import has written all rows."
            else:
                revision = f", up to revision {report['revision']}" if report["revision"] else ""
                message = f"{file}: {pluralize(report['written'], 'row')} written{revision}."
    click.echo(json.dumps(report, indent=2) if as_json else message)


def _write(
    store: TransferStore,
    cluster_id: str,
    connect: Callable[[], Pipelined],
    source: ImportSource,
    checked: CheckResult,
    report: dict[str, Any],
    *,
    resume: bool,
    restart: bool,
) -> None:
    """Write the source's records to the cluster, and save the progress so that an interrupted import can be resumed.
    The number of written records is stored in `report`, even after an interruption.
    """
    journal_dir = journal.default_directory()
    before = None if restart else ImportJournal.find(journal_dir, cluster_id, checked.fingerprint)
    if before is not None and not before.is_done and (before.is_expired or not resume):
        interrupted = (
            f"an earlier import of this data was interrupted after {before.written:,} of {checked.records:,} rows"
        )
        if before.is_expired:
            raise UnreadableFile(
                f"{interrupted}. It is too old to resume safely. Use --restart, without --resume, to import all rows"
                " again, which overwrites any newer values"
            )
        raise UnreadableFile(f"{interrupted}. Use --resume to continue it, or --restart to import all rows again")
    if resume and before is None:
        raise UnreadableFile(
            "there is no earlier import of these rows into this cluster; omit --resume to start a new import"
        )
    current = (
        before if before is not None and resume else ImportJournal.begin(journal_dir, cluster_id, checked.fingerprint)
    )
    try:
        with common.progress_bar(
            "import", checked.records - current.written, "rows", common.PROGRESS_ROWS_MIN
        ) as advance:
            sink = MixedSink(store, connect, current.name, lambda text: click.echo(text, err=True))
            report["revision"] = importer.write(source, checked, sink, current, advance)
    except (KeyboardInterrupt, SystemExit, VaultError, OSError) as error:
        advice = _resume_advice(current, error, "--resume instead of --restart" if restart else "--resume")
        click.echo(f"{current.written:,} of {checked.records:,} rows written. {advice}", err=True)
        raise
    finally:
        report["written"] = current.written


def _resume_advice(current: ImportJournal, error: BaseException, option: str) -> str:
    if isinstance(error, UnreadableFile):
        return "Check the file, and import it again."
    if not current.is_saved:
        return f"Import the file again: the progress could not be saved in {current.path.parent}."
    return f"To continue, run the same command with {option}. Nothing is written twice."


def _refusal(checked: CheckResult, *, skip_bad: bool) -> str:
    """Return why the import is refused and which options would allow it, or "" if it can proceed."""
    reasons = []
    if (unreadable := checked.faults_all - checked.repeated) and not skip_bad:
        advice = "correct them, or leave them out with --skip-bad" if checked.records else "no row is valid"
        reasons.append(f"{pluralize(unreadable, 'invalid row')} ({advice})")
    if checked.repeated:
        advice = (
            "to keep every row, choose unique columns with --key, or add --number-rows; --last-wins would discard"
            f" {checked.repeated:,} of {checked.records:,} rows"
        )
        reasons.append(f"{pluralize(checked.repeated, 'repeated key')} ({advice})")
    return f"nothing was written, because there are errors: {' and '.join(reasons)}" if reasons else ""


def _print_faults(file: str, checked: CheckResult) -> None:
    for fault in checked.faults:
        click.echo(f"{file}, {fault}", err=True)
    if (more := checked.faults_all - len(checked.faults)) > 0:
        click.echo(f"… and {more:,} more", err=True)


def _fault_fields(fault: RecordError) -> dict[str, Any]:
    return {"line" if isinstance(fault.location, int) else "path": fault.location, "reason": fault.reason}
