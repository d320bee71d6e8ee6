"""The formats of stored and exported data.

Changing one of these formats needs a new version (vaultdb/versions.py).

    rows        the bookkeeping rows that are stored beside the keys
    pages       the stored form of collections
    hashes      Redis hashes that are stored as JSON values
    retention   retention rules, which are stored as a value
    parts       the form in which collections are exported
"""
