from pathlib import Path

import sqlalchemy as sa
from alembic import op

revision = "first"
down_revision = None


def upgrade() -> None:
    op.execute(Path("install.sql").read_text())
    op.create_table("orders", sa.Column("id", sa.Integer, primary_key=True))
    op.execute(Path("capture.sql").read_text())
