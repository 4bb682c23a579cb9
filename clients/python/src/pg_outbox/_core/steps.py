"""The logic is written once, as coroutines. With a blocking client they never suspend, and need no event loop."""

from collections.abc import Coroutine
from typing import Any, TypeVar, cast

T = TypeVar("T")
Steps = Coroutine[Any, Any, T]


def finish(steps: Steps[T]) -> T:
    """Runs the steps of a blocking client."""
    try:
        steps.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    steps.close()
    raise RuntimeError("a blocking client has suspended")
