"""Tests of the api process. Contract tests run against Flask, the node's own HTTP server and a real process, which must
all respond alike.
"""
