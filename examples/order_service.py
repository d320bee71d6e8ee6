"""A Flask service that books each order once. See docs/developing/client.md.

Start the cluster first, because the service reads its position limit from the key `desk/limit` when it starts. It uses
the nodes in VAULTDB_NODES, or else those of this machine. In the activated .venv, install a server with
`pip install uwsgi` or `pip install 'gunicorn[gevent]'`, and run one of these commands:

    flask --app examples.order_service run --port 8000
    uwsgi --http-socket 127.0.0.1:8000 --processes 4 --module examples.order_service:app
    gunicorn --workers 4 --preload examples.order_service:app
    gunicorn --workers 4 --worker-class gevent examples.order_service:app

The caller chooses the order's id, so it can repeat a request that got the status 503 or no response:

    curl -X PUT localhost:8000/orders/8812 --json '{"symbol": "AAPL", "quantity": 100}'
    curl localhost:8000/positions/AAPL
"""

from __future__ import annotations

from typing import Any

from flask import Flask, request

from vaultdb import Client
from vaultdb.client import JSON, Key
from vaultdb.errors import OutOfRange, Unavailable, Undecided, VaultError

Reply = tuple[dict[str, Any], int]

app = Flask(__name__)
# One client serves all threads and greenlets. Each worker that the server forks opens its own connections.
client = Client(codec=JSON, timeout_s=20)  # gunicorn kills a worker after 30 s.
LIMIT = client.get_many(["desk/limit"]).get("desk/limit", 1_000_000)
"""The largest long or short position in a symbol. It is read once, when the service starts."""


def book(order_id: str, symbol: str, quantity: int) -> Reply:
    """Atomically record an order (negative for a sale) and update the position, unless its id is already recorded.

    If a time limit interrupts the call, the order may or may not be booked. It is safe to repeat the call.
    """
    key, order = Key(f"desk/orders/{order_id}"), {"symbol": symbol, "quantity": quantity}
    move = Key(f"desk/positions/{symbol}").increment(quantity, min=-LIMIT, max=LIMIT)
    try:
        booked = client.txn(key.missing, then=[key.put(order), move], otherwise=key.get())
    except OutOfRange:
        return {"error": f"The position in {symbol} would exceed the limit of {LIMIT}."}, 409
    if booked:
        return order, 201
    if booked.results[0].value != order:
        return {"error": f"A different order has the id {order_id}."}, 409
    return order, 200


@app.put("/orders/<order_id>")
def put_order(order_id: str) -> Reply:
    match request.get_json(force=True, silent=True):
        case {"symbol": str(symbol), "quantity": quantity, **rest} if symbol and type(quantity) is int and not rest:
            return book(order_id, symbol, quantity)
    return {"error": 'The body must have the form {"symbol": "AAPL", "quantity": 100}.'}, 400


@app.get("/orders/<order_id>")
def get_order(order_id: str) -> Reply:
    order = client.get(f"desk/orders/{order_id}")
    return (order, 200) if order else ({"error": f"No order has the id {order_id}."}, 404)


@app.get("/positions/<path:symbol>")
def get_position(symbol: str) -> Reply:
    return {"position": client.get(f"desk/positions/{symbol}") or 0}, 200


@app.errorhandler(VaultError)
def report_error(error: VaultError) -> Reply:
    return {"error": str(error)}, 503 if isinstance(error, Unavailable | Undecided) else error.http_status
