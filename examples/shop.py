"""A FastAPI service with sliding sessions, a rate limit, idempotency keys and live settings.

pip install fastapi uvicorn && uvicorn --workers 2 shop:app
curl -X POST 127.0.0.1:8000/login/alice
curl -X POST 127.0.0.1:8000/orders/tea -H 'Session: TOKEN' -H 'Idempotency-Key: 1'
pykvctl --endpoints app.pykvd put settings/closed true
"""

import secrets
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Request
from pydantic import BaseModel

import pykvd


class Settings(BaseModel):
    closed: bool = False
    requests_per_second: int = 5


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with pykvd.connect_async(default="file:app.pykvd") as db:
        yield {"db": db, "settings": await db.settings("settings/", Settings)}


app = FastAPI(lifespan=lifespan)
HeaderText = Annotated[str, Header()]


@app.post("/login/{name}")
async def login(request: Request, name: str) -> str:
    await request.state.db.put(f"sessions/{(token := secrets.token_hex())}", name, ttl=1800)
    return token


async def user(request: Request, session: HeaderText) -> str:
    db: pykvd.AsyncClient = request.state.db
    if (name := await db.get_text(f"sessions/{session}")) is None:
        raise HTTPException(401)
    requests = await db.increment(f"rates/{name}/{int(time.time())}", ttl=2)
    if requests > request.state.settings.value.requests_per_second:
        raise HTTPException(429)
    await db.touch(f"sessions/{session}", 1800)
    return name


@app.post("/orders/{item}")
async def order(
    request: Request, item: str, name: Annotated[str, Depends(user)], idempotency_key: HeaderText
) -> dict[str, bool]:
    if request.state.settings.value.closed:
        raise HTTPException(503)
    return {"new": await request.state.db.put_if_absent(f"orders/{name}/{idempotency_key}", item)}
