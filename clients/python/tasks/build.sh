# shellcheck shell=bash
# Exports OLDEST_PYTHON_BIN and NEWEST_PYTHON_BIN as the folders of two environments from conda-forge, because
# Debian's Django and SQLAlchemy are too old. django-multitenant comes from PyPI. scripts/test sources this file.

create_pythons() {
	local both=(psycopg=3.3 psycopg-pool psycopg2 greenlet pydantic flask-sqlalchemy=3.1 opentelemetry-api
		pytest pytest-django pytest-asyncio)
	local oldest=(python=3.11 django=5.2 sqlalchemy=2.1 asyncpg=0.31 fastapi anyio gevent
		opentelemetry-sdk opentelemetry-instrumentation ruff=0.16 mypy=2.3 hatchling pip)
	local newest=(python=3.14 django=6 sqlalchemy=2.0 sqlmodel)
	conda_create oldest-python "${both[@]}" "${oldest[@]}" && conda_create newest-python "${both[@]}" "${newest[@]}" &&
		quietly "$WORK/conda/oldest-python/bin/pip" install --no-deps django-multitenant==4.1.1
}

if [ -z "${OLDEST_PYTHON_BIN:-}" ]; then
	create_pythons || die 'could not create the environments for Python. OUTBOX_TEST_WITHOUT=python leaves it out.'
	export OLDEST_PYTHON_BIN=$WORK/conda/oldest-python/bin NEWEST_PYTHON_BIN=$WORK/conda/newest-python/bin
fi
