"""The implementation of `vaultdb export`."""

from __future__ import annotations

import contextlib
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, BinaryIO, cast

import click

from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.transfer import common
from vaultdb.client._core.revisions.history import moment_parameter
from vaultdb.errors import BadRequest, shown
from vaultdb.files import disk_space, encoding, exporter, sources
from vaultdb.files.csv_writer import CsvWriter
from vaultdb.files.records import pluralize
from vaultdb.files.sources import FileFormat
from vaultdb.files.store import TransferStore


def target_format(file: str, requested: str | None) -> FileFormat:
    """Return the export format: the one that was requested, or else the one that the file name implies. Raises
    UsageError.
    """
    kind = requested or ("jsonl" if file == "-" else sources.format_of_target(file))
    if kind is None:
        raise click.UsageError(
            f"Cannot determine the format from the file name {file}; use --format csv, jsonl or directory."
        )
    return cast(FileFormat, kind)


def run(
    options: ClusterOptions, nodes: str | None, cacert: str | None, file: str, kind: FileFormat, writer: CsvWriter,
    *, prefix: str, strip_prefix: bool, coding: str, moment: int | datetime | None, archive: str | None,
    timeline: str | None, force: bool, as_json: bool, ttls: bool,
) -> None:  # fmt: skip
    is_stream = file == "-" or (Path(file).exists() and not Path(file).is_file() and not Path(file).is_dir())
    if is_stream and kind == "directory":
        raise click.UsageError("--format directory cannot write to a stream or a device; specify a directory.")
    if ttls and (kind != "jsonl" or moment is not None or archive is not None):
        raise click.UsageError("--ttls requires JSON Lines, and cannot be combined with --at or --archive.")
    report: dict[str, Any] = {"file": file, "format": kind, "keys": None, "revision": None}
    with (
        common.json_report_on_error(report, as_json=as_json, err=is_stream),
        common.errors_prefixed_with(f"cannot export to {'standard output' if file == '-' else file}"),
    ):
        encoding.check_name(coding)
        target = Path(file).resolve()
        if not is_stream:
            exporter.check_target(target, is_directory=kind == "directory", is_forced=force)
        with contextlib.ExitStack() as resources:
            total = None
            if archive is None:
                store, _ = resources.enter_context(common.open_store(options, nodes, cacert))
                total = store.count(prefix) if moment is None else None
                revision, found = _scan(store, prefix, moment, ttls=ttls)
            else:
                from vaultdb.cli.transfer import archived  # imported late, because it loads RocksDB

                revision, found = resources.enter_context(
                    archived.exported(options, nodes, cacert, archive, timeline, moment, prefix)
                )
            advance = resources.enter_context(common.progress_bar("export", total, "keys", common.PROGRESS_ROWS_MIN))
            leased = exporter.LeasedKeys(found, are_omitted=ttls)
            found = exporter.without_summaries(leased)
            plain = exporter.PlainValues(found)
            rows: exporter.Rows = found if kind == "jsonl" else plain
            rows = exporter.without_prefix(rows, prefix) if strip_prefix else rows
            if kind == "directory":
                with exporter.atomic_directory(target) as partial:
                    count = exporter.write_directory(rows, partial, advance)
            else:
                with _open_output(file, None if is_stream else target) as stream:
                    if kind == "csv":
                        buffer_dir = None if is_stream else target.parent
                        count = exporter.write_csv(rows, stream, writer, coding, buffer_dir, advance)
                    else:
                        count = exporter.write_json_lines(rows, stream, advance)
    for name in writer.missing if count else ():
        click.echo(f"{file}: no value has a field {shown(name)}, so this column is empty.", err=True)
    if plain.marks_dropped:
        click.echo(
            f"Warning: {file} cannot record the type of {pluralize(plain.marks_dropped, 'Redis string')} with the form"
            " of a hash. An import makes such a value a hash. To keep the type, export as JSON Lines (--format jsonl).",
            err=True,
        )
    if leased.count:
        consequence = (
            "Such keys are left out, because a file cannot hold a lease."
            if ttls
            else "After an import, such keys never expire, so a lock or a consumer among them stays taken. To leave"
            " them out, export as JSON Lines with --ttls."
        )
        click.echo(f"Warning: found {pluralize(leased.count, 'key')} with a lease. {consequence}", err=True)
    report |= {"keys": count, "revision": revision}
    message = f"{file}: {pluralize(count, 'key')}, as of revision {revision}."
    click.echo(json.dumps(report, indent=2) if as_json else message, err=is_stream)


def _scan(
    store: TransferStore, prefix: str, moment: int | datetime | None, *, ttls: bool
) -> tuple[int, Iterator[tuple[str, bytes]]]:
    """Start the scan. For the current state, the keys that have a lease are marked."""
    if moment is not None:
        return store.scan_with_parts(prefix, moment_parameter(moment, "at_revision", "at"), ttls=ttls)
    try:
        return store.scan_with_parts(prefix, {"leases": "true"}, ttls=ttls)
    except BadRequest:  # A node of an earlier release refuses the parameter.
        started = store.scan_with_parts(prefix, ttls=ttls)
    click.echo(
        "Warning: this node's release does not report leases. Keys that have one, such as locks, never expire after an"
        " import.",
        err=True,
    )
    return started


@contextlib.contextmanager
def _open_output(file: str, target: Path | None) -> Iterator[BinaryIO]:
    """Open the output. `target` is replaced atomically when the block ends. If it is None, the data goes to the stream
    that `file` names.
    """
    if target is not None:
        with exporter.atomic_file(target) as partial, partial.open("wb") as stream:
            yield stream
    else:
        # Buffer in a file: the node aborts a scan that is not read for ten seconds, as happens with a pager.
        with tempfile.TemporaryFile() as whole:
            with disk_space.report_if_full():
                yield whole
                whole.flush()
            whole.seek(0)
            if file == "-":
                shutil.copyfileobj(whole, sys.stdout.buffer)
                sys.stdout.buffer.flush()
            else:
                with open(file, "wb") as stream:
                    shutil.copyfileobj(whole, stream)
