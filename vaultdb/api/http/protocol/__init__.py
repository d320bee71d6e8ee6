"""Parses and builds the parts of HTTP messages. Nothing here does I/O.

head.py, checks.py            the request line, general headers and body sizes
conditions.py, request_id.py  particular headers
json_body.py                  JSON bodies
responses.py                  complete responses, including errors
json_rows.py                  encodes keys and values
ndjson.py, sse.py             encode streamed scans and watch events
history_pages.py              encodes histories and diffs
"""
