"""The services of the machine that several processes share.

clock.py             the only module that reads a clock
interrupts.py        recognizes the exceptions and calls of signal handlers
logs.py              structured logging
line_sink.py         writes lines to an output that may fail or block
loop_timer.py        times the iterations of a main loop, and logs the slow ones
contention.py        detects that CPU time is short
histograms.py        latency histograms
slices.py            runs long work in time slices
loop_slices.py       runs those slices on an asyncio loop
disks.py             file system helpers
locations.py         expands `~` and variables in the location of an archive
checkpoint.py        the directory format of checkpoints and backups
verified_backups.py  the record of which backups have been verified
garbage_collector.py tunes Python's garbage collector
supervisor_link.py   heartbeats to the supervisor, and the memory that a node's processes share
service.py           detects what runs a node: the launcher, systemd or a container
command_line.py      reconstructs this program's command line, for messages
failpoints.py        points at which tests kill a process
"""
