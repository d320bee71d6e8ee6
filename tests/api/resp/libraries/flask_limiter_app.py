"""Flask-Limiter: a route with a rate limit."""

import sys

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address

app = Flask(__name__)
limiter = Limiter(get_remote_address, app=app, storage_uri=f"redis://127.0.0.1:{sys.argv[1]}/0")


@app.get("/orders")
@limiter.limit("4/hour")
def orders():
    return "fine"


with app.app_context():
    limiter.reset()
client = app.test_client()
print([client.get("/orders").status_code for _ in range(7)])
