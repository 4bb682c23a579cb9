"""A table of SQLModel as a payload, and its session in a handler."""

from typing import ClassVar

import psycopg
import pytest
from pydantic import BaseModel
from sqlalchemy.orm import sessionmaker

from pg_outbox import Event, sqlalchemy
from pg_outbox.psycopg import Queue, enqueue


class Placed(BaseModel):
    total: int


class Order:
    """Like such a table, it validates only in model_validate(), and dumps only the fields that are loaded."""

    __table__ = "orders"
    model_fields: ClassVar = Placed.model_fields

    def __getattr__(self, name):
        if name != "total":
            raise AttributeError(name)
        self.total = 99
        return self.total

    def model_dump(self, **options):
        return dict(vars(self))

    @classmethod
    def model_validate(cls, value):
        order = cls()
        order.total = Placed.model_validate(value).total
        return order

    @classmethod
    def model_validate_json(cls, text):
        return cls()


def test_a_table_is_validated(shop):
    queue, totals = Queue(shop.queue, psycopg.connect), []

    @queue.on("placed")
    def handle(event: Event[Order], connection):
        totals.append(event.payload.total)

    shop.put("valid", payload={"total": "5"})
    shop.put("invalid", payload={"total": "much"})
    shop.work(queue)
    assert totals == [5]
    assert "ValidationError" in shop.errors()["invalid"]


def test_a_row_that_a_commit_has_expired_keeps_its_fields():
    with psycopg.connect() as connection:
        event_id = enqueue(connection, "order", 1, "placed", Order())
        stored = connection.execute("SELECT payload FROM outbox.events WHERE event_id = %s", [event_id]).fetchone()
        connection.rollback()
    assert stored == ({"total": 99},)


def test_a_handler_gets_the_session_of_sqlmodel(shop):
    sqlmodel = pytest.importorskip("sqlmodel")

    class Effect(sqlmodel.SQLModel, table=True):
        __tablename__ = "effects"
        name: str = sqlmodel.Field(primary_key=True)

    engine = sqlmodel.create_engine("postgresql+psycopg://")
    queue = sqlalchemy.Queue(shop.queue, sessionmaker(engine, class_=sqlmodel.Session))

    @queue.on("placed")
    def handle(event, session):
        row = Effect(name=event.aggregate_id)
        session.add(row)
        session.commit()
        session.refresh(row)
        assert row in session.exec(sqlmodel.select(Effect)).all()
        sqlalchemy.enqueue(session, "effect", row.name, "written", row)
        assert row.name != "fails"

    shop.put("fails", "works")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["works"], ["fails"])
