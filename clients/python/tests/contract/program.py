"""The library's program for the common suite. test/t/libraries/README.md says what it must do."""

import asyncio
import importlib
import json
import os
import signal
import sys
from typing import Any
from urllib.parse import quote

import signals
from steps import Script, run_async, run_blocking

from pg_outbox import Event, Worker


def register(queue: Any, client: Any, options: dict[str, Any]) -> None:
    def blocking(event: Event[Script], *handle: Any) -> None:
        run_blocking(client(*handle), [event], options["gates"])

    def blocking_batch(events: list[Event[Script]], *handle: Any) -> None:
        signals.emit(batch=[str(event.id) for event in events])
        run_blocking(client(*handle), events, options["gates"])

    async def concurrent(event: Event[Script], handle: Any) -> None:
        await run_async(client(handle), [event], options["gates"])

    async def concurrent_batch(events: list[Event[Script]], handle: Any) -> None:
        signals.emit(batch=[str(event.id) for event in events])
        await run_async(client(handle), events, options["gates"])

    if "batchSize" in options:
        queue.on_batch("run", size=options["batchSize"])(concurrent_batch if client.is_async else blocking_batch)
    else:
        queue.on("run")(concurrent if client.is_async else blocking)


def url_of(options: dict[str, Any], port: int) -> str:
    changed = {"port": port, "password": quote(options["password"])}
    return "postgresql://{user}:{password}@{host}:{port}/{database}".format_map(options | changed)


def workers_of(options: dict[str, Any]) -> list[Worker]:
    family, _, variant = options["client"].partition("_")
    module = importlib.import_module(f"with_{family}")
    client = module.AsyncClient if variant == "async" or family == "asyncpg" else module.Client
    client.set_up(options | {"url": url_of(options, options["port"])})
    return [worker_of(options[key], client, options) for key in ("queue", "secondQueue") if key in options]


def worker_of(name: str, client: Any, options: dict[str, Any]) -> Worker:
    queue = client.create_queue(name, options.get("lenient", False))
    register(queue, client, options)
    listen = options.get("listen", True)
    return Worker(
        queue,
        concurrency=options["concurrency"],
        grace=1,
        timeout=options.get("timeoutMs", 0) / 1000 or None,
        poll_interval=options.get("pollMs", 0) / 1000 or None,
        listen=listen if isinstance(listen, bool) else url_of(options, listen),
    )


async def serve(workers: list[Worker]) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)

    async def work(worker: Worker) -> None:
        async with worker:
            await stop.wait()

    await asyncio.gather(*map(work, workers))
    # An orderly exit would wait for the handlers that hang.
    os._exit(0)


given = json.loads(sys.argv[1])
signals.install()
if given.get("traceDriver"):
    signals.trace_psycopg()
asyncio.run(serve(workers_of(given)))
