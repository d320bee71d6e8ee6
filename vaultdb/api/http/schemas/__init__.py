"""The schemas for /openapi.json. They only document the API; the server does not validate with them.

bodies.py, status_schema.py  the bodies of requests and responses
load_schema.py               those of /load and of limits
space_schema.py              those of /usage, /disk and /compact
header_schemas.py            the headers
json_schema.py               building blocks
"""
