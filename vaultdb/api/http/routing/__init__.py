"""Maps requests to endpoints.

routes.py    the table of all routes
route.py     the types of that table
dispatch.py  executes a planned request
openapi.py   generates /openapi.json and /docs from the table
"""
