"""The AsyncConnection of a handler's session."""

from sqlalchemy import Connection
from sqlalchemy.ext.asyncio import AsyncConnection

from ..._executor.awaits import must_be_awaited


class _WatchedConnection(AsyncConnection):
    """An attempt fails if its handler does not await one of these calls. Elsewhere, they are as usual."""

    __slots__ = ()


for _name in "exec_driver_sql", "execute", "execution_options", "run_sync", "scalar", "scalars":
    setattr(_WatchedConnection, _name, must_be_awaited(getattr(AsyncConnection, _name)))


def async_proxy_of(connection: Connection) -> AsyncConnection:
    """Returns what AsyncSession.connection() gives for as long as the caller keeps it, but begins no transaction."""
    proxy = AsyncConnection._retrieve_proxy_for_target(connection)
    # An AsyncConnection has slots, so its methods cannot be replaced one by one.
    proxy.__class__ = _WatchedConnection
    return proxy
