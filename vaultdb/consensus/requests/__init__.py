"""Writes and reads of the api process.

owner.py                     creates the parts below, and passes events and time to them
proposer.py                  what happens to the waiting writes, and when the next entry is due
router.py, proposals.py      proposing, forwarding and retrying writes
group_commit.py              waiting for more proposals, so that they share an entry
queued_writes.py             asynchronous writes, which are acknowledged first and then collected into an entry
log_time.py, time_of_day.py  the timestamps in entries
reads.py                     read indexes for linearizable and bounded reads
lease.py                     the node's lease, with which the api serves linearizable reads by itself
replies.py                   replies to the api process
write_latency.py             latency histograms
"""
