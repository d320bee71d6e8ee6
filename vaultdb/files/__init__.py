"""Import and export of keys and values: CSV, Excel, JSON Lines, directories, and Redis.

sources.py, importer.py, journal.py   open a source, check and write it, and record the progress
exporter.py, disk_space.py            write an export atomically, and report full disks
store.py                              the HTTP requests of both
records.py, encoding.py               the records that all readers yield, and text encodings
csv_reader.py, csv_writer.py          CSV; layout.py and dialect.py detect its form, formulas.py escapes cells
change_csv.py                         CSV of the changes of keys, which the api and the client write
workbook.py, jsonlines.py, directory.py   the other formats
part_lines.py, part_writer.py         check and write the parts of collections
redis_import.py, redis_client.py      copy from Redis, with a small blocking client
redis_source.py                       finds the servers to scan, and checks that a scan finds every key
redis_collections.py                  reads a collection from Redis, a page at a time
"""
