"""The HTTP API. A package imports only those above it in this list.

protocol/   parses and builds the parts of HTTP messages
schemas/    the JSON Schemas for /openapi.json
endpoints/  plans each kind of request, and builds its response
routing/    the route table, and the execution of a plan
server/     connections, and the handler with its fast paths
"""
