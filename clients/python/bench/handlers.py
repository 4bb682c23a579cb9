"""handlers.py QUEUE KIND CLIENT SIZE: handles a queue until it is killed.

python-queues.sh describes the kinds and the clients. The kind
"hooked" has an empty hook. A SIZE of 0 leaves the options at their defaults,
and tolerates warnings.
"""

import asyncio
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import asyncpg
import psycopg

import pg_outbox.asyncpg
import pg_outbox.psycopg
from pg_outbox import Event, Worker

CONCURRENCY = 8
EFFECT = "SELECT add_revenue('bench', {}::integer)"
EFFECTS = "SELECT add_revenue('bench', n) FROM unnest({}::integer[]) AS n"
ACCEPT = "SELECT outbox.inbox_accept('bench', {}::uuid)"
# As in a queue, the events of an aggregate stay in order.
SHARE = "SELECT event_id, n FROM events WHERE aggregate % {} = {} ORDER BY n"

name, kind, client = sys.argv[1:4]
size = int(sys.argv[4])
placeholder = "%s" if client == "psycopg" else "$1"
effect, effects, accept = (sql.format(placeholder) for sql in (EFFECT, EFFECTS, ACCEPT))


@dataclass
class Placed:
    total: int


class EndProcess(logging.Handler):
    """The library outlasts a failure, which would spoil the measurement."""

    def emit(self, record: logging.LogRecord) -> None:
        print(self.format(record), file=sys.stderr, flush=True)
        os._exit(1)


def handle(event: Event[Placed], db: Any) -> None:
    db.execute(effect, [event.payload.total])


def handle_batch(events: list[Event[Placed]], db: Any) -> None:
    db.execute(effects, [[event.payload.total for event in events]])


async def ahandle(event: Event[Placed], db: Any) -> None:
    await db.execute(effect, event.payload.total)


async def ahandle_batch(events: list[Event[Placed]], db: Any) -> None:
    await db.execute(effects, [event.payload.total for event in events])


async def run_library() -> None:
    is_async = client == "asyncpg"
    queue: Any
    if is_async:
        queue = pg_outbox.asyncpg.AsyncQueue(name, asyncpg.connect)
    else:
        queue = pg_outbox.psycopg.Queue(name, psycopg.connect)
    if kind == "batches":
        register = queue.on_batch("placed", size=size or 100)
        register(ahandle_batch if is_async else handle_batch)
    else:
        queue.on("placed")(ahandle if is_async else handle)
    if kind == "hooked":
        queue.around(lambda event: nullcontext())
    if size == 0:
        level, worker = logging.ERROR, Worker(queue)
    else:
        concurrency = CONCURRENCY if kind == "batches" else size
        level = logging.WARNING
        worker = Worker(queue, concurrency=concurrency, timeout=30)
    logging.getLogger("pg_outbox").addHandler(EndProcess(level))
    async with worker:
        await worker.wait()


def accept_share(number: int) -> None:
    with psycopg.connect(autocommit=True) as db:
        for event_id, n in db.execute(SHARE.format(size, number)).fetchall():
            with db.transaction():
                if db.execute(accept, [event_id]).fetchone() == (True,):
                    db.execute(effect, [n])


async def aaccept_share(number: int) -> None:
    db = await asyncpg.connect()
    for event_id, n in await db.fetch(SHARE.format(size, number)):
        async with db.transaction():
            if await db.fetchval(accept, event_id):
                await db.execute(effect, n)


async def run_inbox() -> None:
    if client == "asyncpg":
        await asyncio.gather(*map(aaccept_share, range(size)))
    else:
        list(ThreadPoolExecutor(size).map(accept_share, range(size)))
    await asyncio.Event().wait()


asyncio.run(run_inbox() if kind == "inbox" else run_library())
