import os

from sqlalchemy import Column, Integer, MetaData, Table, Text
from sqlalchemy.dialects.postgresql import UUID

metadata = MetaData()
orders = Table("orders", metadata, Column("id", Integer, primary_key=True))
events = Table("events", metadata, Column("event_id", UUID, primary_key=True),
               schema="outbox")

if os.environ["APP_VERSION"] == "2":
    orders.append_column(Column("note", Text))
