"""The library's program for the common suite. test/t/libraries/README.md says what it must do."""

import asyncio
import importlib
import json
import os
import signal
import sys
from functools import partial
from typing import Any
from urllib.parse import quote

import hooks
import signals
from steps import Script, Step, finish, is_lazy, run_async, run_blocking, start_web_server

from pg_outbox import Event, Worker


def register(queue: Any, client: Any, options: dict[str, Any], first: list[Step], **choice: str) -> None:
    """The handler runs the steps `first` before those of each message."""

    def blocking(event: Event[Script], *handle: Any) -> object:
        run = partial(run_blocking, client(*handle), [event], options["gates"], first)
        return run if is_lazy(event) else run()

    def blocking_batch(events: list[Event[Script]], *handle: Any) -> None:
        signals.emit(batch=[str(event.id) for event in events])
        run_blocking(client(*handle), events, options["gates"], first)

    async def concurrent(event: Event[Script], handle: Any) -> object:
        run = partial(run_async, client(handle), [event], options["gates"], first)
        return run if is_lazy(event) else await run()

    async def concurrent_batch(events: list[Event[Script]], handle: Any) -> None:
        signals.emit(batch=[str(event.id) for event in events])
        await run_async(client(handle), events, options["gates"], first)

    if "batchSize" in options:
        queue.on_batch("run", size=options["batchSize"], **choice)(
            concurrent_batch if client.is_async else blocking_batch
        )
    else:
        queue.on("run", **choice)(concurrent if client.is_async else blocking)


def url_of(options: dict[str, Any], port: int) -> str:
    changed = {"port": port, "password": quote(options["password"])}
    return "postgresql://{user}:{password}@{host}:{port}/{database}".format_map(options | changed)


def client_of(options: dict[str, Any]) -> Any:
    family, _, variant = options["client"].partition("_")
    module = importlib.import_module(f"with_{family}")
    client = module.AsyncClient if variant == "async" or family == "asyncpg" else module.Client
    client.set_up(options | {"url": url_of(options, options["port"])})
    return client


def workers_of(options: dict[str, Any]) -> list[Worker]:
    client = client_of(options)
    return [worker_of(options[key], client, options) for key in ("queue", "secondQueue") if key in options]


def worker_of(name: str, client: Any, options: dict[str, Any]) -> Worker:
    queue = client.create_queue(name, options.get("lenient", False))
    register(queue, client, options, [])
    if options.get("parcels"):
        register(queue, client, options, [Step("write", "p")], aggregate_type="parcel")
    if options.get("hooks"):
        hooks.register(queue, client)
    listen = options.get("listen", True)
    timeout = {"timeout": options["timeoutMs"] / 1000} if "timeoutMs" in options else {}
    return Worker(
        queue,
        concurrency=options["concurrency"],
        grace=1,
        poll_interval=options.get("pollMs", 0) / 1000 or None,
        listen=listen if isinstance(listen, bool) else url_of(options, listen),
        **timeout,
    )


class Probes:
    def __init__(self, worker: Worker) -> None:
        self.worker, self.last = worker, None

    def ask(self) -> None:
        answer = {"alive": self.worker.is_alive, "ready": self.worker.is_ready}
        if answer != self.last:
            self.last = answer
            signals.emit(**answer)

    def keep_asking(self) -> None:
        self.ask()
        asyncio.get_running_loop().call_later(0.05, self.keep_asking)


async def list_events(client: Any, aggregate_id: str) -> None:
    async with client.rolled_back() as test:
        for number in 1, 2:
            await test.enqueue("test", aggregate_id, f"step{number}", {"n": number})
        try:
            events = await test.enqueued_events()
        except RuntimeError as error:
            signals.emit(refused=str(error))
            return
    signals.emit(enqueued=[{"type": e.type, "aggregateId": e.aggregate_id, "payload": e.payload} for e in events])


async def work_as_rival(name: str, stop: asyncio.Event) -> None:
    client = client_of(given)
    queue = client.create_queue(name, True)

    async def concurrent(*_: Any) -> None:
        pass

    queue.on("other")(concurrent if client.is_async else lambda *_: None)
    try:
        async with Worker(queue):
            await stop.wait()
    except ValueError as error:
        signals.emit(refused=str(error))


async def serve(workers: list[Worker], probes: Probes | None) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)

    async def work(worker: Worker) -> None:
        async with worker:
            if given.get("rival"):
                await work_as_rival(worker.queue.name, stop)
            await stop.wait()

    start_web_server()
    if probes:
        probes.keep_asking()
    await asyncio.gather(*map(work, workers))
    if probes:
        probes.ask()
    # An orderly exit would wait for the handlers that hang.
    os._exit(0)


given = json.loads(sys.argv[1])
signals.install()
if given.get("traceDriver"):
    signals.trace_psycopg()
if given.get("listEvents"):
    chosen = client_of(given)
    (asyncio.run if chosen.is_async else finish)(list_events(chosen, given["queue"]))
else:
    all_workers = workers_of(given)
    asyncio.run(serve(all_workers, Probes(all_workers[0]) if given.get("probes") else None))
