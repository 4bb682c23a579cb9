"""The two hooks of the common suite. A blocking one runs the steps of an async one, which then never suspend."""

from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from steps import finish, row_of


def first_of(events: Any) -> Any:
    return events[0] if isinstance(events, list) else events


def carelessness_of(event: Any) -> str | None:
    return event.headers.get("hook") if event.attempt == 1 else None


@asynccontextmanager
async def outer(client: Any, event: Any) -> Any:
    await client.write(row_of(client, event, "("))
    yield
    await client.add(row_of(client, event, ")"))
    if carelessness_of(event) == "fails":
        raise RuntimeError("the hook fails")


@asynccontextmanager
async def inner(client: Any, event: Any) -> Any:
    await client.write(row_of(client, event, "["))
    if carelessness_of(event) == "skips":
        return
    try:
        yield
    except Exception:
        if carelessness_of(event) != "swallows":
            raise
    await client.add(row_of(client, event, "]"))


class Blocking:
    def __init__(self, manager: AbstractAsyncContextManager[None]) -> None:
        self.manager = manager

    def __enter__(self) -> None:
        finish(self.manager.__aenter__())

    def __exit__(self, *details: Any) -> Any:
        return finish(self.manager.__aexit__(*details))


def register(queue: Any, client: Any) -> None:
    for steps in outer, inner:

        @queue.around(pass_transaction=True)
        def hook(events: Any, handle: Any, steps: Any = steps) -> Any:
            manager = steps(client(handle), first_of(events))
            return manager if client.is_async else Blocking(manager)
