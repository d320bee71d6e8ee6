"""Supports the functions in the setting `api.extensions` (docs/developing/extensions.md).

loading.py     calls them, and gives the application their folders
scope.py       keeps their hooks away from the built-in routes
views.py       reports the errors of their views, and other sites' writes to those
loop_guard.py  keeps their mistakes on the event loop from ending the process
"""

from vaultdb.api.extensions.scope import own_routes_only

__all__ = ["own_routes_only"]
