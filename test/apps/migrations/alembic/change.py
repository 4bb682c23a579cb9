"""Runs Alembic's operations on the deployed table, in one transaction.

Each argument is the name of an operation, or SQL.
"""

import sys

import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

with sa.create_engine("postgresql://").begin() as connection:
    op = Operations(MigrationContext.configure(connection))
    for step in sys.argv[1:]:
        if step == "columns":
            op.alter_column("orders", "note", new_column_name="remark")
            op.drop_column("orders", "remark")
        elif step == "rebuild":
            with op.batch_alter_table("orders", recreate="always") as batch:
                batch.add_column(sa.Column("total", sa.Integer))
        elif step == "drop":
            op.drop_table("orders")
        else:
            op.execute(step)
