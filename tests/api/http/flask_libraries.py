"""An extension that sets up well-known Flask extensions as their quickstarts do. See test_flask_libraries.py."""

import itertools

import flask_login
import sentry_sdk
from flask_caching import Cache
from flask_compress import Compress
from flask_cors import CORS
from flask_sqlalchemy import SQLAlchemy
from flask_talisman import Talisman
from flask_wtf import CSRFProtect
from opentelemetry.instrumentation.flask import FlaskInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from vaultdb.api.extensions import own_routes_only


class Trader(flask_login.UserMixin):
    id = "ada"


def init_app(app):
    app.config.update(SECRET_KEY="test", SQLALCHEMY_DATABASE_URI="sqlite:///desk.db", CACHE_TYPE="SimpleCache")
    failures, spans, provider, numbers = [], InMemorySpanExporter(), TracerProvider(), itertools.count()

    class Transport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                failures.append(event["exception"]["values"][-1]["value"])

    sentry_sdk.init("http://key@127.0.0.1/1", transport=Transport)
    provider.add_span_processor(SimpleSpanProcessor(spans))
    FlaskInstrumentor().instrument_app(app, tracer_provider=provider)
    Compress(app)
    CORS(app)
    flask_login.LoginManager(app).user_loader(lambda _: Trader())
    cache, db = Cache(app), SQLAlchemy(app)
    with own_routes_only(app):
        Talisman(app)
        CSRFProtect(app)

    class Order(db.Model):
        id = db.Column(db.Integer, primary_key=True)

    with app.app_context():
        db.create_all()

    @app.get("/order/<int:quantity>")
    def order(quantity):
        db.session.add(Order())
        db.session.flush()
        if not quantity:
            raise ValueError("no quantity")
        db.session.commit()
        return [db.session.query(Order).count(), db.engine.url.database]

    @app.get("/fail/plain")
    def fail():
        raise ValueError("plain")

    @app.get("/fail/async")
    async def fail_on_the_loop():
        raise ValueError("async")

    @app.get("/me")
    @flask_login.login_required
    async def me():
        return [flask_login.current_user.id]

    @app.get("/reported")
    def reported():
        failed = [span.name for span in spans.get_finished_spans() if span.events]
        return {"sentry": failures, "spans": failed}

    app.add_url_rule("/login", "login", lambda: [flask_login.login_user(Trader())])
    app.add_url_rule("/cached", "cached", cache.cached(3600)(lambda: [next(numbers)]))
    app.add_url_rule("/limited", "limited", lambda: "")
    app.add_url_rule("/form", "form", lambda: "", methods=["POST"])
