from typing import Any

from alembic import context
from models import metadata
from sqlalchemy import create_engine


def include_object(item: Any, name: str, type_: str, *_: Any) -> bool:
    return not (type_ == "table" and item.schema == "outbox")


with create_engine("postgresql+psycopg2://").connect() as connection:
    context.configure(
        connection=connection,
        target_metadata=metadata,
        include_schemas=True,
        include_object=include_object,
    )
    with context.begin_transaction():
        context.run_migrations()
