"""Adds a route to examples/order_service.py that books an order within a `gevent.Timeout`."""

import gevent
from flask import request

from examples.order_service import app, book


@app.put("/limited/<order_id>")
def put_limited(order_id):
    with gevent.Timeout(request.args.get("limit_s", type=float), exception=False):
        return book(order_id, **request.json)
    return {}, 504
