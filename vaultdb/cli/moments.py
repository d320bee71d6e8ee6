"""Parses the arguments of --at, --from and --to: a revision or a time."""

from __future__ import annotations

from datetime import UTC, datetime

import click

from vaultdb.client.times import EXAMPLES, inclusive_end, parse_time, utc_of
from vaultdb.errors import BadRequest


class MomentType(click.ParamType[int | datetime]):
    name = "moment"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int | datetime:
        """Parse a revision, or a time, which is returned in UTC. Raises UsageError."""
        text = str(value).strip()
        if text.isdecimal() and text.isascii():
            return int(text)
        try:
            return utc_of(parse_time(text, datetime.now(UTC)))
        except BadRequest as error:
            self.fail(str(error), param, ctx)
        except ValueError:
            self.fail(
                f"{text!r} is neither a revision nor a time; use a revision number, or a time such as {EXAMPLES}",
                param,
                ctx,
            )


class RangeEndType(click.ParamType[int | datetime | None]):
    name = "moment"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int | datetime | None:
        """Parse the inclusive end of a range, at which a date stands for its whole day. Raises UsageError."""
        moment = MOMENT.convert(value, param, ctx)
        return moment if isinstance(moment, int) else inclusive_end(str(value))


MOMENT = MomentType()
RANGE_END = RangeEndType()
