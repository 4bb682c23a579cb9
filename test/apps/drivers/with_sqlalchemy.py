"""Enqueues with the model of examples/sqlalchemy."""
import uuid
from typing import Any

from plain_producer import OutboxEvent, engine
from sqlalchemy import func, insert, literal, select
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session


def row(n: int, event_type: str = "kept") -> dict[str, Any]:
    return {"aggregate_type": "driver", "aggregate_id": "sqlalchemy",
            "event_type": event_type, "payload": {"n": n}}


with Session(engine) as session, session.begin():
    session.add(OutboxEvent(**row(1), headers=None, subject=None))
    session.add_all([OutboxEvent(**row(2)), OutboxEvent(**row(3))])
    session.flush()
    session.execute(insert(OutboxEvent), [row(4), row(5)])
    nested = session.begin_nested()
    session.add(OutboxEvent(**row(0, "undone")))
    session.flush()
    nested.rollback()
    with session.begin_nested():
        session.add(OutboxEvent(**row(6)))
    for key in ("sqlalchemy", 7, 2**40, uuid.UUID(int=7)):
        session.scalar(select(func.outbox.enqueue(
            "driver", key, "kept", literal({"n": 7}, JSONB))))
