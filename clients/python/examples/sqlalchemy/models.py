"""The tables of schema.sql and queue.sql, and the sessions for them."""

from decimal import Decimal

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

# The empty URL leaves the connection to PGHOST, PGDATABASE and so on.
# PgBouncer before 1.21 cannot keep prepared statements.
engine = create_engine("postgresql+psycopg://", connect_args={"prepare_threshold": None})
sessions = sessionmaker(engine)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[Decimal]


class Invoice(Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int]
    total: Mapped[Decimal]
