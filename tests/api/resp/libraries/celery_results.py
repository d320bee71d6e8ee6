"""Celery: the result backend, which notifies clients that wait for a task."""

import sys
import threading
import time

from celery import Celery
from celery.result import AsyncResult

app = Celery(backend=f"redis://127.0.0.1:{sys.argv[1]}/0", broker="memory://")
identifier = f"task-{time.time_ns()}"


def finish():
    time.sleep(0.5)
    app.backend.store_result(identifier, {"sum": 7}, "SUCCESS")


worker = threading.Thread(target=finish)
result = AsyncResult(identifier, app=app)
print(result.state)
worker.start()
print(result.get(), result.state)
worker.join()
result.forget()
print(AsyncResult(identifier, app=app).state)
