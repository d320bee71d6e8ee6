"""The commands that move data into and out of a cluster, using vaultdb.files.

files.py          import and export, implemented in file_import.py and file_export.py
redis_import.py   import-redis, implemented in redis_copy.py
archived.py       the keys of an archive, for export and revert
common.py         helpers for all of them
"""
