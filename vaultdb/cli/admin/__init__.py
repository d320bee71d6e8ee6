"""The commands that operate a cluster.

local_cluster.py, node.py       run a cluster on this machine, or one node or the monitor in the foreground
node_guide.py                   what `-id NAME DIRECTORY` prints about its node
status.py, doctor.py            status, health and logs; checks of a machine
top.py                          the load by client and key
members.py, tokens.py           membership and format versions; tokens and roles
configuration.py                configuration files, certificates and keys
backup.py, recover.py, wal.py   backup and repair; inspection of a write-ahead log
archive.py                      the archiver; list and delete an archive's timelines
restore.py                      restore from a backup or an archive
space.py                        what takes up space, and compaction
silences.py                     alert silences, which monitor_admin.py sends to the monitor
"""
