"""The models that validate requests and describe replies. A request model that only one blueprint needs is there.

queries.py  query parameters
headers.py  the headers of requests and responses
replies.py  the JSON replies about keys, and errors
"""
