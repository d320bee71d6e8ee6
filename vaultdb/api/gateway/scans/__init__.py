"""Range scans.

scanner.py       pages, streams and counts
views.py         scans of the current state, through a snapshot that storage keeps
cursor_table.py  decides which of those snapshots are kept between pages
historical.py    scans of an earlier revision
cursors.py       encodes where the next page begins
"""
