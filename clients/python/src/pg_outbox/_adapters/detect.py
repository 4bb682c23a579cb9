"""Finds the driver beneath a framework's connection."""

from contextlib import suppress
from typing import Any

from .._driver.driver import Driver


def driver_of(connection: Any) -> Driver:
    """Imports only the driver that the application uses."""
    packages = {kind.__module__.partition(".")[0] for kind in type(connection).__mro__}
    if "psycopg" in packages:
        from .psycopg import AsyncPsycopg, Psycopg

        return AsyncPsycopg(connection) if hasattr(connection, "__aenter__") else Psycopg(connection)
    if "psycopg2" in packages:
        from .psycopg2 import Psycopg2

        return Psycopg2(connection)
    if "asyncpg" in packages:
        from .asyncpg import Asyncpg

        return Asyncpg(connection)
    raise TypeError(f"expected a connection of psycopg, psycopg2 or asyncpg, but got {type(connection).__qualname__}")


def has_begun(connection: Any) -> bool:
    """Returns whether the driver reports a transaction, even one begun by hand. An unknown driver reports none."""
    with suppress(TypeError):
        return driver_of(connection).is_in_transaction()
    return False
