"""Detects the dialect of a CSV file: its delimiter, and whether it has a header. This module does no I/O.

Ambiguous cases are not guessed: the error message names the option that decides them.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Sequence

from vaultdb.files import formulas
from vaultdb.files.records import UnreadableFile

DELIMITERS = {"\t": "tabs", ";": "semicolons", ",": "commas", "|": "bars"}
"""The delimiters that are detected, with their names for messages. Any other character can be given with
--delimiter.
"""
_QUOTED = re.compile(r'(?:\A|(?<=[\t;,|\r\n])) ?"(?:[^"]|"")*(?:"|\Z)')
_CELL = "\0"
_DECLARED = re.compile(r'"?sep=(.)"?', re.IGNORECASE)
_DECIMAL_COMMAS = re.compile(r"(?<=\d),(?=\d)")
_PLACEHOLDER = re.compile(
    r"\W*|#.*|\\n|n\W?a\W?|na[nt]|null|none|nil|[-+]?inf(inity)?|unknown|missing|pending|tb[ad]|yes|no|true|false"
)
"""Matches cells such as "n/a", "null" or "true". They stand for a missing value or are values themselves, so they are
never taken for the name of a column.
"""
_LETTERS_OF_VALUES = re.compile(
    r"(?<=\d)(?:[et](?=[-+]?\d)|st|nd|rd|th)|(?<=\d) ?(?:z|utc|gmt|[ap]m)\b"
    r"|\b(?:jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:t|tember)?"
    r"|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\b"
)
_SAMPLE_ROWS = 100
_FULL_ROWS_SHARE = 0.8
"""The share of a table's rows that must have several cells before single-cell rows above it are treated as a title
rather than as data.
"""


def name_of(delimiter: str) -> str:
    return DELIMITERS.get(delimiter, repr(delimiter))


def declared_delimiter(first_line: str) -> str | None:
    """Return the delimiter that a first line such as `sep=;` declares (an Excel convention), or None."""
    found = _DECLARED.fullmatch(first_line.rstrip("\r\n"))
    return found[1] if found else None


def find_delimiter(sample: str) -> str:
    """Return the delimiter that splits the most lines into the same number of cells. `sample` consists of whole lines.
    Raises UnreadableFile.
    """
    lines = [line for line in _plain_lines(sample) if line.strip(" \t;,|")]
    scores: dict[str, float] = {}
    for delimiter in DELIMITERS:
        counts = Counter(line.count(delimiter) for line in lines)
        del counts[0]
        if counts:
            scores[delimiter] = counts.most_common(1)[0][1] / len(lines)
    if not scores:
        raise UnreadableFile(
            "found only one column, but a key column and a value column are required; if the separator is not a tab,"
            " semicolon, comma or vertical bar, specify it with --delimiter"
        )
    best = [delimiter for delimiter, score in scores.items() if score == max(scores.values())]
    if len(best) > 1 and "," in best and all("," not in _DECIMAL_COMMAS.sub("", line) for line in lines):
        best.remove(",")
    if len(best) > 1 and best[0] != "\t":
        names = " or ".join(DELIMITERS[one] for one in best)
        raise UnreadableFile(f"the delimiter could be {names}; use --delimiter '{best[0]}' or --delimiter '{best[1]}'")
    return best[0]


def has_spaces(sample: str, delimiter: str) -> bool:
    """Return whether every delimiter is followed by a space, as in `a, b`. That space is then not part of the cell."""
    cells = [cell for line in _plain_lines(sample) for cell in line.split(delimiter)[1:]]
    cells = [cell for cell in cells if cell and not cell.startswith(_CELL)]
    return bool(cells) and not delimiter.isspace() and all(cell.startswith(" ") for cell in cells)


def _plain_lines(sample: str) -> list[str]:
    """Split the sample into lines, with each quoted cell replaced by a placeholder."""
    return re.split(r"\r\n|\r|\n", _QUOTED.sub(_CELL, sample))


def table_start(rows: Sequence[list[str]]) -> int:
    """Return the index of the table's first row. Above it, there may be a title, remarks, and labels with values."""
    # pandas leaves the header of its index column empty
    full = [index for index, row in enumerate(rows) if sum(map(bool, row)) > 1 or (len(row) > 1 and all(row[1:]))]
    if len(full) < 2:
        return 0
    widths = Counter(len(trimmed(rows[index])) for index in full)
    width = max(widths, key=lambda one: one * widths[one])
    start = next(index for index in full if len(trimmed(rows[index])) >= min(width, max(3, width // 2 + 1)))
    if full[0] == 0:  # Without a title, short rows may be data, unless a header follows them.
        return start if _names_typed_columns(column_names(rows[start]), rows[start + 1 :]) else 0
    return start if sum(index >= start for index in full) >= _FULL_ROWS_SHARE * (len(rows) - start) else 0


def has_header(rows: Sequence[list[str]], names: Sequence[str] = ()) -> bool:
    """Return True if the first row is clearly a header: it has `key` and `value`, or equals the user's column `names`,
    or has words above several columns of numbers or dates.

    Otherwise raises UnreadableFile, because weaker evidence is ambiguous: `symbol,price` above numbers is a header but
    `SAP,halted` is not, and `ticker,2023` is one but `SAP,2023` is not.
    """
    first = trimmed(rows[0])
    cells = [cell.strip().lower() for cell in first]
    plain = {cell.removeprefix(formulas.MARK) for cell in cells}
    if "key" in plain and (plain & {"value", "value_base64"} or formulas.is_escaped_header(cells)):
        return True
    if names and cells == [name.lower() for name in names]:
        return True
    if _names_typed_columns(cells, [row for row in rows[1:] if column_names(row) != cells]):
        return True
    shown_names = ", ".join(first[:5])
    raise UnreadableFile(f"the first row ({shown_names}) could be a header or data; use --header or --no-header")


def _names_typed_columns(first: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """Return whether the lower-case row `first` looks like a header for `rows`: its cells are distinct names, and at
    least two of them head a column that has only numbers or dates.
    """
    names = [cell for cell in first if cell]
    if len(set(names)) < len(names) or any(map(_is_number_or_date, names)):
        return False
    typed = 0
    for column, name in enumerate(first):
        below = {row[column].strip().lower() for row in rows if column < len(row)}
        values = [cell for cell in below if not _PLACEHOLDER.fullmatch(cell)]
        is_word = not _PLACEHOLDER.fullmatch(name) and re.match(r"\D*$|[^\W\d]\w*$", name) is not None
        typed += is_word and bool(values) and all(map(_is_number_or_date, values))
    return typed >= 2


def _is_number_or_date(cell: str) -> bool:
    """Whether a cell in lower case has digits, and no letters but those of exponents, months and time zones."""
    return any(map(str.isdigit, cell)) and not any(map(str.isalpha, _LETTERS_OF_VALUES.sub("", cell)))


def sample_rows(lines: Sequence[str], delimiter: str, *, has_spaces: bool) -> list[tuple[int, list[str]]]:
    """Parse the first non-empty rows, and return each with its line number."""
    rows = csv.reader(lines, delimiter=delimiter, skipinitialspace=has_spaces)
    found = []
    line_number = 1
    for row in rows:
        if not is_empty(row):
            found.append((line_number, row))
        if len(found) > _SAMPLE_ROWS:
            break
        line_number = rows.line_num + 1
    return found


def is_empty(row: Sequence[str]) -> bool:
    """Return whether a row has no content. Whitespace counts as content if the row has several cells."""
    return not any(row) or (len(row) == 1 and not row[0].strip())


def column_names(row: list[str]) -> list[str]:
    """Normalize a header row for comparison. This also strips the byte order mark and quotes that remain where files
    were concatenated.
    """
    return [cell.strip('\ufeff" ').lower() for cell in trimmed(row)]


def is_repeated_header(row: list[str], header: Sequence[str]) -> bool:
    """Return whether this row has exactly the names in `header`, in any order."""
    return row[0].strip('\ufeff" ').lower() in header and sorted(column_names(row)) == sorted(header)


def trimmed(row: list[str], width: int = 0) -> list[str]:
    """Return the row without trailing empty cells beyond `width`, which spreadsheets often add."""
    while len(row) > width and not row[-1]:
        row = row[:-1]
    return row
