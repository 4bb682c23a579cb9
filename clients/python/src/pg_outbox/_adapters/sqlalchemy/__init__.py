"""The adapter for SQLAlchemy: a worker's transactions, and the session that a handler gets."""
