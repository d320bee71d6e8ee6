"""The monitor's limits, in one place. Units are last in the name."""

from __future__ import annotations

HISTORY_MS = 15 * 60 * 1000
"""How long chart samples are kept at full resolution."""
LOAD_MS = 10_000
"""The window over which latencies and error rates are computed."""
POLL_MS_MIN = 250
"""The lower bound for `monitor.poll_ms`, which limits the recent history to 3,600 samples."""
POLL_TIMEOUT_MS_MAX = 900
SETTLE_MS = 250
"""How long the monitor waits for all nodes to answer a poll before it updates the page. Later answers cause another
update.
"""
EVENTS_MAX = 500
HOUR_MS = 60 * 60 * 1000
WEEK_MS = 7 * 24 * HOUR_MS
"""How long events and chart data are kept."""
STEPS_MS = ((15_000, 6 * HOUR_MS), (5 * 60_000, WEEK_MS))
"""The (bucket size, retention time) of each resolution at which chart data older than HISTORY_MS is kept, the finest
first.
"""
WATCH_GAP_MS = 5_000
"""The tolerated delay of a poll. If two polls are further apart than two polling intervals plus this time, the gap is
left out of the availability figures.
"""
WATCHED_ENOUGH = 0.99
"""The fraction of the last hour, day or week that the monitor should have observed. If it has observed less, the page
shows the observed time next to the availability.
"""
STORE_BYTES_MAX = 64 * 1024 * 1024
"""The maximum size of the monitor's SQLite file. Five nodes need about 6 MB."""
STORE_WAIT_MS = 2_000
"""How long to wait for the file's lock, which a monitor that is shutting down may still hold."""
SAVE_MS = 10_000
"""The interval at which chart data is saved, and so the most that a crash can lose."""
STREAMS_MAX = 32
CONNECTIONS_MAX = 128
LOGINS_MAX = 1_000
LOGIN_BYTES_MAX = 4 * 1024
LOGIN_TRUSTED_MS = 10_000
"""How long a session is trusted before its token is checked with the nodes again."""
KEY_REQUESTS_MAX = 32
KEY_TIMEOUT_MS = 10_000
KEY_ANSWER_BYTES_MAX = 8 * 1024 * 1024
"""The largest response that the key proxy accepts. A node sends about 1 MiB of keys and values, and JSON escapes can
make that six times larger.
"""
KEY_VALUE_BYTES_MAX = 1024 * 1024
TAPES_MAX = 50
"""The most tapes (sequences of numbered entries under a key prefix) whose last entry number the web page may ask for in
one request.
"""
LOAD_TIMEOUT_MS = 2_000
"""How long the monitor waits for a node's response to GET /load, before it shows the load of the other nodes only."""
IDLE_TIMEOUT_MS = 5_000
SEND_TIMEOUT_MS = 10_000
"""How long a send on the event stream may block before the client is disconnected."""
TIMEOUTS_UNTIL_DOWN = 2
"""The number of consecutive failed polls after which a node is down. A refused connection counts at once."""
STARTING_GRACE_MS = 3000
"""How long a node that has never answered is assumed to be starting, before it counts as down."""
SILENCE_MS_MIN = 60_000
SILENCE_MS_MAX = WEEK_MS
REASON_CHARACTERS_MAX = 200
ALERTS_GATHER_MS = 1_000
"""How long alerts about new health problems are collected into one message.

The time is short because it takes 8 s to recognize a frozen node as a problem, and the alert should arrive within 10 s.
"""
ALERTS_GATHER_ENDS_MS = 2_000
"""How long alerts about resolved problems are collected into one message. They are less urgent than alerts about new
problems.
"""
ALERTS_TOGETHER_MS = 6_000
"""An alert is delayed until the newest problem in it has lasted this long. One failure can cause several problems that
are detected at different times, and they should share one message.
"""
ALERTS_QUEUED_MAX = 100
"""The most messages that are queued for one receiver. When the queue is full, the oldest is dropped."""
ALERT_AGE_MS_MAX = 24 * 60 * 60 * 1000
"""The age after which an undelivered message is no longer retried."""
ALERT_TIMEOUT_MS = 10_000
MAIL_TIMEOUT_MS = 5 * 60_000
"""The timeout for one reply of a mail server. Its reply to the content may take twice as long (RFC 5321, 4.5.3.2)."""
MAIL_TEST_TIMEOUT_MS = 30_000
"""The shorter reply timeout for a test message, for which a user is waiting."""
ALERT_RETRY_AFTER_MS_MAX = HOUR_MS
"""The upper bound for a receiver's Retry-After."""
ALERT_PAUSE_MS_MIN = 1_000
ALERT_PAUSE_MS_MAX = 60_000
"""The longest pause between two delivery attempts. The pause starts at ALERT_PAUSE_MS_MIN and doubles."""

assert POLL_TIMEOUT_MS_MAX > SETTLE_MS
