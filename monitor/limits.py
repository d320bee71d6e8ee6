"""The monitor's limits, in one place. Units are last in the name."""

from __future__ import annotations

HISTORY_MS = 15 * 60 * 1000
"""Samples older than this are forgotten."""
LOAD_MS = 10_000
"""Latencies and failures are those of so long."""
POLL_MS_MIN = 250
"""A smaller monitor.poll_ms is taken as this: it bounds the history at 3,600 samples."""
POLL_TIMEOUT_MS_MAX = 900
SETTLE_MS = 250
"""A round is reported once every node answered, or after this; what comes later is reported when it comes."""
EVENTS_MAX = 500
HOUR_MS = 60 * 60 * 1000
WEEK_MS = 7 * 24 * HOUR_MS
"""Events and charts that are older are forgotten."""
STEPS_MS = ((15_000, 6 * HOUR_MS), (5 * 60_000, WEEK_MS))
"""The steps of the charts beyond HISTORY_MS, and how long each kind is kept; the finest first."""
WATCH_GAP_MS = 5_000
"""If it takes the monitor this much longer than two polls to look again, it did not watch in between."""
WATCHED_ENOUGH = 0.99
"""With a smaller share of its time watched, a figure says so."""
STORE_BYTES_MAX = 64 * 1024 * 1024
"""Of the file on disk; five nodes need some 3 MB."""
STORE_WAIT_MS = 2_000
"""For a monitor that is just ending, and still has the file."""
SAVE_MS = 10_000
"""Between two writes of what the charts show: so much may be missing after a crash."""
STREAMS_MAX = 32
CONNECTIONS_MAX = 128
LOGINS_MAX = 1_000
LOGIN_BYTES_MAX = 4 * 1024
LOGIN_TRUSTED_MS = 10_000
"""Then the nodes are asked again whether its token is valid."""
KEY_REQUESTS_MAX = 16
KEY_TIMEOUT_MS = 10_000
KEY_ANSWER_BYTES_MAX = 8 * 1024 * 1024
"""A node sends about 1 MiB of keys and values, and JSON can need six characters for one."""
KEY_VALUE_BYTES_MAX = 1024 * 1024
SEND_TIMEOUT_MS = 10_000
"""A reader of the stream that takes nothing for this long is dropped."""
TIMEOUTS_UNTIL_DOWN = 2
"""Unanswered polls in sequence; a refused connection counts at once."""
UNREADY_MS_MIN = 2000
"""A node that does not serve for less is no event: each election would bring one for every node."""
STARTING_GRACE_MS = 3000
"""A node that has never answered may still be starting: it is called down only after this."""
SILENCE_MS_MIN = 60_000
SILENCE_MS_MAX = WEEK_MS
REASON_CHARACTERS_MAX = 200
ALERTS_GATHER_MS = 1_000
"""Findings that are reported within this time are one message. A frozen node takes the judge 8 s, and its alert is to
be there within 10 s.
"""
ALERTS_GATHER_ENDS_MS = 2_000
"""The same for ends, which are in no hurry."""
ALERTS_TOGETHER_MS = 6_000
"""After a fault, the judge has reported all that comes of it: it waits longer with some findings than with others."""
ALERTS_QUEUED_MAX = 100
"""Messages that wait for one receiver; the oldest goes first."""
ALERT_AGE_MS_MAX = 24 * 60 * 60 * 1000
"""An older message is not tried again."""
ALERT_TIMEOUT_MS = 10_000
MAIL_TIMEOUT_MS = 5 * 60_000
"""The time for one reply of a mail server, and half of that for its reply to the content (RFC 5321, 4.5.3.2)."""
MAIL_TEST_TIMEOUT_MS = 30_000
"""The same for a test message, for which someone is waiting."""
ALERT_RETRY_AFTER_MS_MAX = HOUR_MS
"""A longer Retry-After is shortened to this."""
ALERT_PAUSE_MS_MIN = 1_000
ALERT_PAUSE_MS_MAX = 60_000
"""Between two attempts; it doubles up to this."""

assert POLL_TIMEOUT_MS_MAX > SETTLE_MS
