"""with_asyncpg.py RECIPE: runs the manual's recipe for SQLAlchemy, and the
example, on the asynchronous driver. Then it uses that driver alone."""
import asyncio
import sys
from decimal import Decimal
from typing import Any

import asyncpg
import plain_producer as producer
from sqlalchemy.ext.asyncio import create_async_engine


def place_orders(connection: Any) -> None:
    producer.engine = connection
    exec(sys.argv[1], {**vars(producer), "total": Decimal("9.50")})
    producer.place(43, Decimal("9.50"), "")


async def main() -> None:
    engine = create_async_engine("postgresql+asyncpg://")
    async with engine.connect() as connection:
        await connection.run_sync(place_orders)
    await engine.dispose()

    db = await asyncpg.connect()
    for n, payload in enumerate(["$2", "$2::text::jsonb"], start=1):
        await db.execute(
            f"SELECT outbox.enqueue('driver', $1, 'kept', {payload})",
            "asyncpg", f'{{"n": {n}}}')
    await db.close()


asyncio.run(main())
