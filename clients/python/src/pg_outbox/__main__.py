"""The command pg-outbox."""

import argparse
import importlib
import sys

from ._executor.queue import BaseQueue
from ._worker.command import CommandFailed, add_options, run


def _find_queue(path: str) -> BaseQueue:
    """An error inside the application's module keeps its traceback."""
    module_name, _, name = path.partition(":")
    if not name or not all(part.isidentifier() for part in module_name.split(".")):
        raise CommandFailed(f'"{path}" must name a module and a queue in it, such as shop.handlers:billing')
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise
        raise CommandFailed(f'there is no module "{module_name}" in this directory or on the path') from None
    queues = {name: value for name, value in vars(module).items() if issubclass(type(value), BaseQueue)}
    if name not in queues:
        raise CommandFailed(f'module "{module_name}" has no queue "{name}". Its queues: {", ".join(queues) or "none"}')
    queue: BaseQueue = queues[name]
    return queue


def main() -> None:
    parser = argparse.ArgumentParser("pg-outbox", description="Handles queues of outbox until SIGTERM.")
    parser.add_argument("queues", nargs="+", metavar="MODULE:QUEUE", help="such as shop.handlers:billing")
    add_options(parser)
    options = parser.parse_args()
    sys.path.insert(0, "")
    try:
        run([_find_queue(path) for path in options.queues], vars(options))
    except CommandFailed as error:
        sys.exit(f"pg-outbox: {error}")


if __name__ == "__main__":
    main()
