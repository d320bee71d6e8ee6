"""How a CSV file is written: what divides its cells, and whether its first row names them. Pure.

Where two answers are as good, nothing is guessed: the sentence names the option that decides.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Sequence

from vaultdb.files import formulas
from vaultdb.files.records import UnreadableFile

DELIMITERS = {"\t": "tabs", ";": "semicolons", ",": "commas", "|": "bars"}
"""The delimiters that are looked for; any other character can be told."""
_QUOTED = re.compile(r'(?:\A|(?<=[\t;,|\r\n])) ?"(?:[^"]|"")*(?:"|\Z)')
_CELL = "\0"
_DECLARED = re.compile(r'"?sep=(.)"?', re.IGNORECASE)
_DECIMAL_COMMAS = re.compile(r"(?<=\d),(?=\d)")
_PLACEHOLDER = re.compile(
    r"\W*|#.*|\\n|n\W?a\W?|na[nt]|null|none|nil|[-+]?inf(inity)?|unknown|missing|pending|tb[ad]|yes|no|true|false"
)
"""Cells that stand for a missing value, or are values themselves, and so are not taken for the name of a column."""
_LETTERS_OF_VALUES = re.compile(
    r"(?<=\d)(?:[et](?=[-+]?\d)|st|nd|rd|th)|(?<=\d) ?(?:z|utc|gmt|[ap]m)\b"
    r"|\b(?:jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:t|tember)?"
    r"|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\b"
)
_SAMPLE_ROWS = 100
_FULL_ROWS_SHARE = 0.8
"""Of the rows from the first full one on, if they are a table below a title."""


def name_of(delimiter: str) -> str:
    return DELIMITERS.get(delimiter, repr(delimiter))


def declared_delimiter(first_line: str) -> str | None:
    """The delimiter that a first line `sep=;` tells, as Excel reads and writes it."""
    found = _DECLARED.fullmatch(first_line.rstrip("\r\n"))
    return found[1] if found else None


def find_delimiter(sample: str) -> str:
    """The delimiter that divides most lines alike. `sample` has whole lines. Raises Unreadable."""
    lines = [line for line in _plain_lines(sample) if line.strip(" \t;,|")]
    scores: dict[str, float] = {}
    for delimiter in DELIMITERS:
        counts = Counter(line.count(delimiter) for line in lines)
        del counts[0]
        if counts:
            scores[delimiter] = counts.most_common(1)[0][1] / len(lines)
    if not scores:
        raise UnreadableFile(
            "found only one column, but a key and a value need two; the columns are not separated by tabs, semicolons,"
            " commas or bars, so name the separator with --delimiter"
        )
    best = [delimiter for delimiter, score in scores.items() if score == max(scores.values())]
    if len(best) > 1 and "," in best and all("," not in _DECIMAL_COMMAS.sub("", line) for line in lines):
        best.remove(",")
    if len(best) > 1 and best[0] != "\t":
        names = " or ".join(DELIMITERS[one] for one in best)
        raise UnreadableFile(f"the delimiter could be {names}; choose one with --delimiter '{best[0]}' or '{best[1]}'")
    return best[0]


def has_spaces(sample: str, delimiter: str) -> bool:
    """Whether each cell but the first of a row begins with a space, as in `a, b`: it belongs to the delimiter then."""
    cells = [cell for line in _plain_lines(sample) for cell in line.split(delimiter)[1:]]
    cells = [cell for cell in cells if cell and not cell.startswith(_CELL)]
    return bool(cells) and not delimiter.isspace() and all(cell.startswith(" ") for cell in cells)


def _plain_lines(sample: str) -> list[str]:
    """With a sign in place of each cell in quotation marks."""
    return re.split(r"\r\n|\r|\n", _QUOTED.sub(_CELL, sample))


def lines_above(rows: Sequence[tuple[int, Sequence[str]]]) -> int:
    """How many lines stand above the table: a title, remarks. Each row comes with the number of its line."""
    is_full = [sum(map(bool, row)) > 1 or (len(row) > 1 and all(row[1:])) for _, row in rows]  # pandas names no index
    if is_full[0] or sum(is_full) < 2 or sum(is_full) < _FULL_ROWS_SHARE * len(is_full[is_full.index(True) :]):
        return 0
    return rows[is_full.index(True)][0] - 1


def has_header(rows: Sequence[list[str]], names: Sequence[str] = ()) -> bool:
    """Whether the first row names the columns. It does if it has `key` and `value`, all `names` that the user has for
    the columns, or words above several columns of numbers or dates.

    Less evidence is not enough: `symbol,price` above numbers is a header and `SAP,halted` is not, and `ticker,2023` is
    one and `SAP,2023` is not. Raises Unreadable in such cases.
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
    """Whether `first`, in lower case, has distinct names, at least two of them above nothing but numbers or dates."""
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
    """The first that are not empty, each with the number of its line."""
    rows = csv.reader(lines, delimiter=delimiter, skipinitialspace=has_spaces)
    found = []
    place = 1
    for row in rows:
        if not is_empty(row):
            found.append((place, row))
        if len(found) > _SAMPLE_ROWS:
            break
        place = rows.line_num + 1
    return found


def is_empty(row: Sequence[str]) -> bool:
    """No cells, or nothing in them; spaces are something where there are several cells."""
    return not any(row) or (len(row) == 1 and not row[0].strip())


def column_names(row: list[str]) -> list[str]:
    """To compare, without what is left where joined files meet: a byte order mark, and quotation marks behind it."""
    return [cell.strip('\ufeff" ').lower() for cell in trimmed(row)]


def is_repeated_header(row: list[str], header: Sequence[str]) -> bool:
    """Whether this row has just the names of `header`, in whatever order."""
    return row[0].strip('\ufeff" ').lower() in header and sorted(column_names(row)) == sorted(header)


def trimmed(row: list[str], width: int = 0) -> list[str]:
    """Without the empty cells at its end that are beyond `width`: spreadsheets leave some."""
    while len(row) > width and not row[-1]:
        row = row[:-1]
    return row
