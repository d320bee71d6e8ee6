"""The consensus process, which runs the Raft core with real clocks, a write-ahead log and sockets to the peers.

process.py, driver.py             the event loop, and the path of a write through the Raft core; start here
dispatcher.py                     the routing of incoming messages
housekeeping.py, timers.py        all work that is not part of a write or a read; the loop's time
components.py, interfaces.py      the construction of the parts below; what they need from the outside world
requests/                         proposals and read indexes of the api process
log/, retention.py                the write-ahead log, and when it is cut
archiving.py                      the log for the archiver, and the archiver's report
peers/, members/                  connections to the other nodes; membership and its changes
snapshots/                        state transfer to nodes that are too far behind for the log
persistence.py                    the owner of the parts that concern the disk
storage_stream.py, apply_pacer.py committed entries on their way to the storage process
disk_space.py, disk_speed.py      monitoring of the disk
fitness.py, handover.py           when this node should give up leadership
availability.py, status.py        what the node reports about itself
conditions.py, mailbox.py         helpers for logging and for threads
offline_log.py                    reads the log of a stopped node
"""
