"""Watches. One reader fetches changes from storage, and all watches of the same range share the matched results.

hub.py      opens watches and wakes them
stream.py   one watch: its position, and what it sends next
progress.py the timers for frequent progress events
ring.py     the reader, and a ring buffer of the newest events
channel.py  matches events to the watched ranges
page.py     finds the past events that concern a watch
encoded.py  caches encoded changes, within a memory limit
changes.py  fetches changes from storage
"""
