"""The commands `import` and `export`. Their implementations are imported on demand."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from vaultdb.cli.connection import node_options
from vaultdb.cli.moments import MOMENT
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.paths import ARCHIVE, PATH_TEXT, TIMELINE

if TYPE_CHECKING:
    from datetime import datetime

_KINDS = ("csv", "jsonl", "directory")
_DELIMITER_NAMES = {"tab": "\t", "\\t": "\t", "comma": ",", "semicolon": ";"}


def _delimiter(_context: click.Context, _parameter: click.Parameter, value: str | None) -> str | None:
    found = None if value is None else _DELIMITER_NAMES.get(value.lower(), value)
    if found is not None and (len(found) != 1 or found in '"\r\n'):
        raise click.BadParameter(f"{value!r} is not a single character (or 'tab').")
    return found


def _names(_context: click.Context, _parameter: click.Parameter, value: str | None) -> tuple[str, ...]:
    names = () if value is None else tuple(name.strip() for name in value.split(","))
    if "" in names or len(set(names)) < len(names):
        raise click.BadParameter(f"{value!r} contains an empty or duplicate column name.")
    return names


_separator = click.option(
    "--key-separator", "separator", default="/", metavar="TEXT", help="Text between the columns of a key; default: /."
)


@click.command("import")
@cluster_options
@node_options
@click.argument("file", metavar="FILE", type=PATH_TEXT)
@click.option(
    "--format",
    "kind",
    type=click.Choice(_KINDS),
    help="File format; default: detected from the name or the first character.",
)
@click.option(
    "--key",
    "keys",
    metavar="COLUMN",
    multiple=True,
    help="Column with the key, by name or number; default: key, or the first. Repeat it to join several.",
)
@click.option("--number-rows", is_flag=True, help="Use the row number as the key, or append it to the --key columns.")
@_separator
@click.option(
    "--value",
    "values",
    metavar="COLUMN",
    multiple=True,
    help="Column with the value; default: all others. Repeat it for a JSON object.",
)
@click.option("--prefix", default="", metavar="TEXT", help="Prepend TEXT to every key.")
@click.option("--encoding", "coding", metavar="NAME", help="Text encoding, such as windows-1252 or cp1250.")
@click.option("--delimiter", callback=_delimiter, metavar="CHARACTER", help="Column separator of CSV, or: tab.")
@click.option("--header/--no-header", default=None, help="Whether the first row has the column names.")
@click.option("--columns", callback=_names, metavar="A,B,C", help="Column names; they override a header.")
@click.option("--sheet", metavar="NAME", help="Sheet of an Excel workbook; default: the only one that is not empty.")
@click.option("--skip", type=click.IntRange(0), default=0, metavar="N", help="Skip N lines above the table.")
@click.option("--last-wins", is_flag=True, help="Allow repeated keys, and keep the last value.")
@click.option("--skip-bad", is_flag=True, help="Leave out invalid rows, and write the others.")
@click.option("--check", "only_check", is_flag=True, help="Check the file without writing anything.")
@click.option("--resume", is_flag=True, help="Continue an interrupted import of the same rows.")
@click.option("--restart", is_flag=True, help="Start an interrupted import again from the beginning.")
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def import_file(
    options: ClusterOptions, nodes: str | None, cacert: str | None,
    file: str, kind: str | None, keys: tuple[str, ...], separator: str, values: tuple[str, ...], prefix: str,
    coding: str | None, delimiter: str | None, header: bool | None, columns: tuple[str, ...],
    sheet: str | None, skip: int, number_rows: bool,
    last_wins: bool, skip_bad: bool, only_check: bool, resume: bool, restart: bool, as_json: bool,
) -> None:  # fmt: skip
    """Import keys from CSV, Excel, JSON or a directory of files. FILE can be - for standard input.

    The whole file is checked before anything is written. Standard input is buffered in $TMPDIR.

    With --json, the command prints one object with the fields format (xlsx for a workbook), encoding, sheet, delimiter,
    header, columns, key, values, rows, written, revision, faults (the first 20, each with a line or path and a reason)
    and faults_all (the total count). On failure, the object includes an error field, and undetermined fields are
    omitted or null. Progress goes to standard error.
    """
    if resume and restart:
        raise click.UsageError("--resume and --restart cannot be combined.")
    from vaultdb.cli.transfer import file_import
    from vaultdb.files.layout import ImportOptions

    import_options = ImportOptions(
        coding, delimiter, header, skip, columns, keys, separator, values, prefix, sheet, number_rows
    )
    file_import.run(
        options, nodes, cacert, file, kind, import_options, last_wins=last_wins, skip_bad=skip_bad,
        only_check=only_check, resume=resume, restart=restart, as_json=as_json,
    )  # fmt: skip


@click.command("export")
@cluster_options
@node_options
@click.argument("file", metavar="FILE", type=PATH_TEXT)
@click.option("--format", "kind", type=click.Choice(_KINDS), help="File format; default: from the name of FILE.")
@click.option("--prefix", default="", metavar="TEXT", help="Export only keys that start with TEXT.")
@click.option("--strip-prefix", is_flag=True, help="Write the keys without the prefix.")
@click.option(
    "--encoding", "coding", default="utf-8", metavar="NAME", help="Encoding of CSV; for Excel, use utf-8-sig."
)
@click.option(
    "--delimiter",
    callback=_delimiter,
    metavar="CHARACTER",
    help="Column separator of CSV; default: comma, or tab for .tsv.",
)
@click.option(
    "--key",
    "keys",
    metavar="NAME",
    multiple=True,
    help="CSV: name of the key column. Repeat it to split keys into several columns.",
)
@_separator
@click.option(
    "--columns", callback=_names, metavar="A,B,C", help="CSV: write these fields of JSON values to separate columns."
)
@click.option(
    "--one-way",
    "is_one_way",
    is_flag=True,
    help="With --columns: include values that cannot be imported back unchanged.",
)
@click.option("--base64", "is_base64", is_flag=True, help="CSV: write all values in base64, for binary data.")
@click.option("--at", "moment", type=MOMENT, metavar="REVISION|TIME", help="Export the keys at this revision or time.")
@click.option("--archive", type=ARCHIVE, metavar="ARCHIVE", help="Read the keys from an archive, not the cluster.")
@TIMELINE
@click.option("--ttls", is_flag=True, help="JSON Lines: keep the TTLs of all keys, not only those of collections.")
@click.option("--force", is_flag=True, help="Replace an existing FILE.")
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def export_file(
    options: ClusterOptions, nodes: str | None, cacert: str | None,
    file: str, kind: str | None, prefix: str, strip_prefix: bool, coding: str,
    delimiter: str | None, keys: tuple[str, ...], separator: str, columns: tuple[str, ...],
    is_one_way: bool, is_base64: bool, moment: int | datetime | None, archive: str | None, timeline: str | None,
    ttls: bool, force: bool, as_json: bool,
) -> None:  # fmt: skip
    """Export keys to CSV, JSON Lines or a directory of files. FILE can be - for standard output.

    The export shows all keys as of one moment. FILE appears only when it is complete. On standard output, the
    default format is JSON Lines.

    With --json, the command prints one object with the fields format, keys and revision. On failure, the object
    includes an error field. Progress goes to standard error.
    """
    from vaultdb.cli.transfer import file_export
    from vaultdb.files.csv_writer import CsvWriter

    kind = file_export.target_format(file, kind)
    if kind != "csv" and (columns or is_base64 or delimiter or keys or coding != "utf-8"):
        raise click.UsageError("--encoding, --delimiter, --key, --columns and --base64 are valid only for CSV files.")
    if columns and is_base64:
        raise click.UsageError("--columns and --base64 cannot be combined.")
    if timeline is not None and archive is None:
        raise click.UsageError("--timeline requires --archive.")
    if is_one_way and not columns:
        raise click.UsageError("--one-way requires --columns.")
    writer = CsvWriter(
        delimiter or ("\t" if file.lower().endswith(".tsv") else ","), is_base64=is_base64, columns=columns,
        is_one_way=is_one_way, keys=keys or ("key",), separator=separator,
    )  # fmt: skip
    file_export.run(
        options, nodes, cacert, file, kind, writer,
        prefix=prefix, strip_prefix=strip_prefix, coding=coding, moment=moment, archive=archive, timeline=timeline,
        ttls=ttls, force=force, as_json=as_json,
    )  # fmt: skip


COMMANDS = (import_file, export_file)
