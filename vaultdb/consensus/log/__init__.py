"""The write-ahead log.

format.py, crc_ranges.py     the format on disk, and its checksums
files.py                     creating, reading and syncing segment files
wal.py                       recovery, reading and cutting; start here
index.py, memberships.py     the location of each entry, and the membership at each index
tail.py                      appending records
writer.py, loop_writer.py    writing in a thread, or in the event loop if the disk is fast
scrub.py, segment_reader.py  background verification, and read-only access for tools
"""
