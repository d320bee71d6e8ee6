"""The monitor: one process that polls every node over HTTP, serves the operators' web page, and sends alerts.

server           the process and its polling loop; start reading here
collector        the current state of the cluster, updated by each poll
archive_summary  the last known state of the archive
events           the event log
load             latency percentiles and error rates
history          a week of chart data and availability
report           the JSON that the page receives
app              the Flask application; page/ has its HTML, JavaScript and CSS
state_api        serves the report, once or as a stream
logins           browser sessions, if the cluster requires tokens; `login_api` is their HTTP API
key_proxy        forwards the page's requests for keys and load to the nodes
request_checks   refuses malformed bodies, and requests from pages of other sites
silences         maintenance windows without alerts; `silence_api` is their HTTP API
alerts/          webhooks, mail and the heartbeat
persistence      saves and restores the monitor's state; `store` is its SQLite file
token_source     the monitor's own token
limits           all limits and timeouts
"""
