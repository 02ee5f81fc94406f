"""A FastAPI service that streams changes to browsers, as server-sent events.

pip install fastapi uvicorn
uvicorn --timeout-graceful-shutdown 1 live:app  # a stop cancels open streams, and logs that
curl -N 127.0.0.1:8000/events              # in a browser: new EventSource("/events")
pykvctl --endpoints app.pykvd put news/today sunny
"""

import json
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Annotated

from fastapi import FastAPI, Header, Request
from fastapi.responses import StreamingResponse

import pykvd
from pykvd.client import Compacted, KeyValue


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with pykvd.connect_async(default="file:app.pykvd") as db:
        yield {"news": db.namespace("news/")}


app = FastAPI(lifespan=lifespan)


def message(kind: str, revision: int, pairs: Iterable[KeyValue]) -> str:
    """A deleted key has version 0, and is sent as null."""
    data = {
        kv.key.decode(errors="replace"): kv.value.decode(errors="replace") if kv.version else None
        for kv in pairs
    }
    return f"event: {kind}\nid: {revision}\ndata: {json.dumps(data)}\n\n"


async def stream(news: pykvd.AsyncClient, last: int) -> AsyncIterator[str]:
    """All keys as `state` if the browser cannot resume, then each revision as `change`."""
    # After a restore, a browser's revision may be one that the store has not reached.
    resumes = 0 < last <= (await news.range("", prefix=True, count_only=True)).revision
    while True:
        if not resumes:
            state = await news.range("", prefix=True)
            yield message("state", last := state.revision, state)
        with suppress(Compacted):
            async with news.watch("", prefix=True, start_revision=last + 1, patience=None) as watch:
                async for batch in watch.batches():
                    yield message("change", watch.revision, (event.kv for event in batch))
        resumes = False


@app.get("/events")
async def events(request: Request, last_event_id: Annotated[int, Header()] = 0) -> object:
    """A browser reconnects by itself, and sends the last `id` as `Last-Event-ID`."""
    body = stream(request.state.news, last_event_id)
    return StreamingResponse(body, media_type="text/event-stream")
