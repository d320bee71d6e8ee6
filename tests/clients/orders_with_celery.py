"""Adds a route to examples/order_service.py that books an order in a Celery task with a soft time limit."""

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded
from flask import request

from examples.order_service import app, book

queue = Celery()
book_task = queue.task(book)


@app.put("/limited/<order_id>")
def put_limited(order_id):
    task = book_task.apply_async([order_id], request.json, soft_time_limit=request.args.get("limit_s", type=float))
    try:
        return tuple(task.get())
    except SoftTimeLimitExceeded:
        return {}, 504
