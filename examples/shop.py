"""A FastAPI service with sliding sessions, a rate limit, idempotency keys and a flag.

pip install fastapi uvicorn
uvicorn --workers 2 shop:app
curl -X POST 127.0.0.1:8000/login/alice
curl -X POST 127.0.0.1:8000/orders/tea -H 'Session: TOKEN' -H 'Idempotency-Key: 1'
pykvctl --endpoints app.pykvd put flags/closed yes
"""

import secrets
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Request

import pykvd

SESSION = timedelta(minutes=30)
REQUESTS_PER_SECOND = 5


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with pykvd.open_async("app.pykvd") as db, db.mirror("flags/") as flags:
        yield {"db": db, "flags": flags}


app = FastAPI(lifespan=lifespan)


@app.post("/login/{name}")
async def login(request: Request, name: str) -> str:
    await request.state.db.put(f"sessions/{(token := secrets.token_hex())}", name, ttl=SESSION)
    return token


async def user(request: Request, session: Annotated[str, Header()]) -> str:
    db: pykvd.AsyncClient = request.state.db
    if (name := await db.get_text(f"sessions/{session}")) is None:
        raise HTTPException(401)
    if await db.increment(f"rates/{name}/{int(time.time())}", ttl=2) > REQUESTS_PER_SECOND:
        raise HTTPException(429)
    await db.touch(f"sessions/{session}", SESSION)
    return name


@app.post("/orders/{item}")
async def order(
    request: Request,
    item: str,
    name: Annotated[str, Depends(user)],
    idempotency_key: Annotated[str, Header()],
) -> dict[str, bool]:
    if "closed" in request.state.flags:
        raise HTTPException(503)
    return {"new": await request.state.db.put_if_absent(f"orders/{name}/{idempotency_key}", item)}
