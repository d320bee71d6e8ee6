"""The endpoints, one module for each group of routes in routing/routes.py.

A `plan_*` function checks a request up to its body, and returns a *plan*, so that an invalid request is refused before
its body is read. The module also builds the response from the node's result.
"""
