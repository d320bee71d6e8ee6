"""A FastAPI service that stores pydantic models, and prints a line for each of its spans."""

import json
import os
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

from fastapi import FastAPI, HTTPException
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from pydantic import BaseModel

from vaultdb import AsyncClient
from vaultdb.client import model_codec


class Side(Enum):
    BUY = "buy"
    SELL = "sell"


class Fill(BaseModel):
    id: UUID
    side: Side
    price: Decimal
    time: datetime


provider = TracerProvider()
exporter = ConsoleSpanExporter(formatter=lambda span: json.dumps(json.loads(span.to_json())) + os.linesep)
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)

fills = AsyncClient(codec=model_codec(Fill), timeout_s=timedelta(minutes=2), tracing=True)
app = FastAPI()


@app.get("/health")
async def health() -> bool:
    return await fills.ping()


@app.post("/fills")
async def book(fill: Fill) -> int:
    return await fills.put(f"fills/{fill.id}", fill, ttl_s=timedelta(days=1))


@app.get("/fills/{fill_id}")
async def find(fill_id: UUID) -> Fill:
    if (fill := await fills.get(f"fills/{fill_id}")) is None:
        raise HTTPException(404)
    return fill


@app.get("/total")
async def total() -> Decimal:
    return sum([entry.value.price async for entry in fills.scan("fills/")], Decimal(0))
