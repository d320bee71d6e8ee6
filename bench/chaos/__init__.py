"""A Jepsen-style test: runs real nodes, clients and faults at once, and checks the recorded history.

main, run             the command line, and the phases of a run
cluster, operator     the cluster under test, and the automation that keeps it running
nemesis, plan         inject faults into a `target` on a schedule that the seed determines
faults/               the kinds of faults
distance              the variant with distant sites and large values
clients, watchers     the client processes, and the watcher in each of them
mirrors               reads of mirrors, which are checked against their bound
workload/             the operations that clients send, each with its model
transports/           HTTP, the native port with and without Sentinel, and the Python client
record, analysis      record the history, and pass it to bench.checkers
progress              checks that the cluster serves whenever a majority is healthy
page_owners           checks that the pages of collections exist and have owners
presets/              runs that concentrate on one feature, such as `python -m bench tape`
controls              planted bugs, which prove that the checkers detect violations
"""
