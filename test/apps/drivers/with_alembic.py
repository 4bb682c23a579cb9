"""Runs a file as a migration of Alembic does: with_alembic.py CONNINFO FILE"""

import sys
from pathlib import Path

from alembic import op
from alembic.migration import MigrationContext
from alembic.operations import Operations
from psycopg2.extensions import parse_dsn
from sqlalchemy import create_engine

conninfo, kit = sys.argv[1:]
arguments = parse_dsn(conninfo)
engine = create_engine("postgresql+psycopg2://", connect_args=arguments)

with engine.connect() as connection:
    context = MigrationContext.configure(connection)
    with Operations.context(context), context.begin_transaction():
        op.execute(Path(kit).read_text())
