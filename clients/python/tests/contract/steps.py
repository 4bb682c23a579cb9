"""Does what a payload says. With a blocking client, the coroutines never suspend, and branches are threads."""

import asyncio
import math
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Coroutine
from concurrent import futures
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from signals import emit

import pg_outbox
from pg_outbox import Event, Park, RetryAfter, Snooze, cancelled

INSERT = "INSERT INTO effects (queue, aggregate, event, attempt, name) VALUES ({})"
COUNT = "SELECT count(*) FROM effects"
OPTIONS_OF_DERIVED = {
    "on_conflict": "return",
    "not_before": datetime(2100, 1, 1, tzinfo=UTC),
    "occurred_at": datetime(2000, 1, 1, tzinfo=UTC),
    "subject": "outbox.derived",
    "priority": 5,
    "aggregate_version": 7,
    "content_type": "application/x+json",
    "dataschema": "urn:derived",
    "headers": {"a": "b"},
}


@dataclass
class Step:
    do: str
    text: str = ""
    steps: list["Step"] = field(default_factory=list)


@dataclass
class Script:
    attempts: list[list[Step]]
    value: Any = None


class Unreadable(Exception):
    def __str__(self) -> str:
        raise SystemExit("this error has no text")


def finish(steps: Coroutine[Any, Any, Any]) -> Any:
    """Runs a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        return end.value
    raise RuntimeError("a blocking client has suspended")


is_marked = ContextVar("is_marked", default=False)
of_thread = threading.local()


def mark_context() -> None:
    if is_marked.get():
        raise RuntimeError("the context is marked")
    is_marked.set(True)


class Threads:
    def mark(self) -> None:
        mark_context()
        if vars(of_thread):
            raise RuntimeError("the thread is marked")
        of_thread.is_marked = True

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    async def await_cancel(self) -> None:
        cancelled(wait=3600)

    def start(self, steps: Coroutine[Any, Any, None]) -> futures.Future[None]:
        outcome = futures.Future()

        def run() -> None:
            try:
                outcome.set_result(finish(steps))
            except Exception as error:
                outcome.set_exception(error)

        threading.Thread(target=copy_context().run, args=[run], daemon=True).start()
        return outcome

    async def gather(self, branches: list[futures.Future[None]]) -> None:
        for branch in futures.as_completed(branches):
            branch.result()

    async def request(self, steps: Coroutine[Any, Any, None]) -> None:
        thread_of_requests.submit(finish, steps).result()


class Tasks:
    sleep = staticmethod(asyncio.sleep)
    mark = staticmethod(mark_context)

    def __init__(self) -> None:
        self.cancellation = asyncio.Event()

    async def await_cancel(self) -> None:
        await self.cancellation.wait()

    def start(self, steps: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(steps)
        running.add(task)
        task.add_done_callback(running.discard)
        return task

    async def gather(self, branches: list[asyncio.Task[None]]) -> None:
        await asyncio.gather(*branches)

    async def request(self, steps: Coroutine[Any, Any, None]) -> None:
        accepted = asyncio.get_running_loop().create_future()
        requests.put_nowait((steps, accepted))
        await (await accepted)


# The event loop keeps only weak references to its tasks.
running: set[asyncio.Task[None]] = set()
thread_of_requests = futures.ThreadPoolExecutor(1)
requests: asyncio.Queue[tuple[Coroutine[Any, Any, None], asyncio.Future[asyncio.Task[None]]]] = asyncio.Queue()


def start_web_server() -> None:
    """Starts the thread and the task that run the step "request". Call it before a worker starts."""

    async def accept() -> None:
        while True:
            steps, accepted = await requests.get()
            accepted.set_result(asyncio.create_task(steps))

    thread_of_requests.submit(int)
    Tasks().start(accept())


@dataclass
class Run:
    client: Any
    branches: Threads | Tasks
    event: Event[Script]
    gates: Path

    async def all_of(self, steps: list[Step]) -> None:
        for step in steps:
            await self.one(step)

    async def one(self, step: Step) -> None:
        match step.do:
            case "write" | "add" | "write_outside":
                await getattr(self.client, step.do)(self.row(step.text))
            case "sql":
                await self.client.sql(step.text)
            case "commit" | "rollback" | "reconnect" | "read_outside":
                await getattr(self.client, step.do)()
            case "repository":
                await self.client.repository(lambda: self.all_of(step.steps))
            case "enqueue" | "enqueue_outside":
                await getattr(self.client, step.do)("invoice", self.event.aggregate_id, step.text, {})
            case "echo" | "enqueue_nan":
                value = self.event.payload.value if step.do == "echo" else math.nan
                await self.client.enqueue("invoice", self.event.aggregate_id, step.text, {"value": value})
            case "meant":
                with pg_outbox.outside():
                    await self.all_of(step.steps)
            case "request":
                await self.branches.request(self.in_request(step.steps))
            case "derive":
                options = OPTIONS_OF_DERIVED | {"event_id": self.event.derive_id(step.text)}
                await self.client.enqueue("invoice", self.event.aggregate_id, step.text, {}, **options)
            case "try" | "list" | "all" | "detach" | "unless" | "wait" | "hang" | "await_cancel":
                await self.flow(step)
            case "wrap" | "group":
                await self.wrapped(step)
            case "spoil":
                for steps in self.event.payload.attempts:
                    steps.clear()
            case "child":
                # The end of the block sends SIGTERM.
                with multiprocessing.get_context("fork").Pool(1) as pool:
                    pool.apply_async(time.sleep, [3600])
                    await self.branches.sleep(0.2)
            case "lazy":
                await self.all_of(step.steps)
            case "mark":
                self.branches.mark()
                if add_callback := getattr(self.client, "add_callback", None):
                    add_callback()
            case "note":
                self.note(step.text)
            case "exit":
                os.kill(os.getpid(), signal.SIGKILL)
            case _:
                raise error_of(step)

    async def flow(self, step: Step) -> None:
        match step.do:
            case "try":
                for each in step.steps:
                    with suppress(Exception):
                        await self.one(each)
            case "list":
                await self.all_of(step.steps)
            case "all":
                await self.branches.gather([self.branches.start(self.one(each)) for each in step.steps])
            case "detach":
                self.branches.start(self.one(Step("try", steps=[Step("list", steps=step.steps)])))
            case "unless":
                if not (self.gates / step.text).exists():
                    await self.all_of(step.steps)
            case "wait":
                while not (self.gates / step.text).exists():
                    await self.branches.sleep(0.05)
            case "hang":
                await self.branches.sleep(86400)
            case "await_cancel":
                await self.branches.await_cancel()
                self.note("cancelled")
                raise asyncio.CancelledError

    async def in_request(self, steps: list[Step]) -> None:
        async with self.client.committed() as client:
            await replace(self, client=client).all_of(steps)

    async def wrapped(self, step: Step) -> None:
        try:
            await self.all_of(step.steps)
        except Exception as error:
            if step.do == "group":
                raise ExceptionGroup("a branch has failed", [error]) from None
            raise RuntimeError("wrapped") from error

    def row(self, name: str) -> dict[str, Any]:
        return row_of(self.client, self.event, name)

    def note(self, text: str) -> None:
        emit(note=text, event=str(self.event.id), attempt=self.event.attempt)


def row_of(client: Any, event: Event[Any], name: str) -> dict[str, Any]:
    where = {"queue": client.queue_name, "aggregate": event.aggregate_id}
    return where | {"event": event.id, "attempt": event.attempt, "name": name}


def error_of(step: Step) -> Exception:
    match step.do:
        case "fail":
            return RuntimeError(step.text.replace("<nul>", "\0").replace("<surrogate>", "\ud83d"))
        case "fail_oddly":
            return Unreadable()
        case "retry_after":
            return RetryAfter(int(step.text) / 1000)
        case "snooze":
            return Snooze(int(step.text) / 1000)
        case "park":
            return Park(step.text)
    return ValueError(f"unknown step {step.do}")


def _steps_of(event: Event[Script]) -> list[Step]:
    attempts = event.payload.attempts
    return attempts[min(event.attempt, len(attempts)) - 1]


def is_lazy(event: Event[Script]) -> bool:
    return [step.do for step in _steps_of(event)] == ["lazy"]


async def _run(
    client: Any, branches: Threads | Tasks, events: list[Event[Script]], gates: str, first: list[Step]
) -> None:
    for event in events:
        await Run(client, branches, event, Path(gates)).all_of(first + _steps_of(event))


def run_blocking(client: Any, events: list[Event[Script]], gates: str, first: list[Step]) -> None:
    finish(_run(client, Threads(), events, gates, first))


async def run_async(client: Any, events: list[Event[Script]], gates: str, first: list[Step]) -> None:
    """The steps have a task of their own, so that only await_cancel learns of a cancellation."""
    tasks = Tasks()
    task = tasks.start(_run(client, tasks, events, gates, first))
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            tasks.cancellation.set()
    task.result()
