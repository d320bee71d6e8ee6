"""Parses and builds the parts of HTTP messages that several endpoints share. Nothing here does I/O.

head.py, checks.py                                    the request line, general headers and body sizes
conditions.py, idempotency_headers.py, request_id.py  particular headers
params.py, json_body.py                               query parameters and JSON bodies
responses.py, streams.py                              complete and streamed responses
json_rows.py, sse.py                                  encode keys, values and watch events
"""
