"""A worker beside scoped sessions, listeners, replicas and gunicorn."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from unittest.mock import patch

import pytest
from sqlalchemy import Delete, Update, create_engine, event, func, insert, select, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy_models import Base, Effect

from pg_outbox.sqlalchemy import AsyncQueue, Queue, aenqueue, enqueue


@pytest.fixture
def engine():
    engine = create_engine("postgresql+psycopg://")
    yield engine
    engine.dispose()


def check_all_or_nothing(shop, sessions, session_of):
    """`session_of` returns what the application writes with, given the handler's session."""
    queue = Queue(shop.queue, sessions)

    @queue.on("placed")
    def handle(event, given):
        session_of(given).add(Effect(name=event.aggregate_id))
        if event.aggregate_id == "fails":
            session_of(given).commit()
            raise ValueError

    shop.put("fails", "works")
    shop.work(queue)
    assert shop.effects() == ["works"]
    assert "ValueError" in shop.errors()["fails"]


def test_a_session_that_only_get_bind_binds(shop, engine):
    class FlaskSession(Session):
        def get_bind(self, *arguments, **options):
            return engine

    db_session = scoped_session(sessionmaker(class_=FlaskSession))
    check_all_or_nothing(shop, db_session, lambda given: db_session)


def test_a_scoped_session_is_that_of_the_handler(shop, engine):
    sessions = scoped_session(sessionmaker(engine))
    check_all_or_nothing(shop, sessions, lambda given: sessions)


@pytest.mark.parametrize("has_default", [True, False])
def test_a_session_with_binds(shop, engine, has_default):
    sessions = sessionmaker(engine if has_default else None, binds={Base: engine})
    check_all_or_nothing(shop, sessions, lambda given: given)


def test_after_commit_runs_once_after_the_real_commit(shop, engine):
    sessions, seen = sessionmaker(engine), []
    event.listen(sessions, "after_commit", lambda session: seen.append(shop.effects()))
    check_all_or_nothing(shop, sessions, lambda given: given)
    assert seen == [["works"]]


def test_a_handler_can_listen_for_the_commit_of_its_session(shop, engine):
    seen = []

    def listened_to(session):
        event.listen(session, "after_commit", lambda session: seen.append(shop.effects()), once=True)
        return session

    check_all_or_nothing(shop, sessionmaker(engine), listened_to)
    assert seen == [["works"]]


def test_a_tenant_does_not_reach_the_next_event(shop, engine):
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        if event.aggregate_id == "tenant":
            session.connection(execution_options={"schema_translate_map": {None: shop.queue}})
        session.add(Effect(name=event.aggregate_id))

    shop.put("tenant", "public")
    shop.work(queue)
    assert shop.effects() == ["public"]
    assert shop.connection.execute(f"SELECT name FROM {shop.queue}.effects").fetchall() == [("tenant",)]


def test_the_schemas_of_another_engine_are_not_ignored(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        session.bind = engine.execution_options(schema_translate_map={None: "tenant"})
        session.add(Effect(name=event.aggregate_id))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert "session.connection(" in shop.errors()["1"]


def test_closing_a_session_with_uncommitted_writes_fails_the_attempt(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        with suppress(ValueError), session:
            session.scalars(select(Effect)).all()
            if event.aggregate_id == "reads":
                return
            with session.begin_nested():
                session.add(Effect(name=event.aggregate_id))
            if event.aggregate_id == "discards":
                raise ValueError
            session.commit()
            session.scalars(select(Effect)).all()

    shop.put("commits", "reads", "discards")
    shop.work(queue)
    assert shop.effects() == ["commits"]
    assert list(shop.errors()) == ["discards"]
    assert "closed" in shop.errors()["discards"]


def test_closing_a_session_with_unflushed_changes_fails_the_attempt(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        row = Effect(name=event.aggregate_id)
        with session:
            session.add(row)
            if event.aggregate_id == "adds":
                return
            if event.aggregate_id in ("reset", "rollback"):
                getattr(session, event.aggregate_id)()
            session.commit()
            if event.aggregate_id == "deletes":
                session.delete(row)
            elif row.name in ("changes", "keeps"):
                row.name = "keeps"

    shop.put("adds", "changes", "deletes", "keeps", "reset", "rollback")
    shop.work(queue)
    assert shop.effects() == ["keeps"]
    assert sorted(shop.errors()) == ["adds", "changes", "deletes", "reset", "rollback"]


def test_a_tenant_lasts_until_its_handler_ends(shop, engine):
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        connection = session.connection(execution_options={"schema_translate_map": {None: shop.queue}})
        session.commit()
        connection.execute(insert(Effect).values(name="after the commit"))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert shop.connection.execute(f"SELECT name FROM {shop.queue}.effects").fetchall() == [("after the commit",)]


def test_a_tenant_for_another_session_is_refused(shop, engine):
    sessions = scoped_session(sessionmaker(engine))
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def as_tenant(event):
        with sessions() as session:
            session.connection(execution_options={"schema_translate_map": {None: "tenant"}})
            yield

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert "choose the tenant in the handler" in shop.errors()["1"]


def test_closing_a_session_counts_events_but_no_undone_writes(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        with session:
            if event.aggregate_id == "enqueues":
                enqueue(session, "invoice", 1, "issued", {})
            if event.aggregate_id == "writes":
                session.add(Effect(name="before the savepoint"))
            with suppress(ValueError), session.begin_nested():
                session.add(Effect(name="undone"))
                session.flush()
                raise ValueError

    shop.put("enqueues", "undoes", "writes")
    shop.work(queue)
    assert shop.effects() == []
    assert sorted(shop.errors()) == ["enqueues", "writes"]


def test_a_repository_finds_the_dialect_of_an_async_session(shop):
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    @queue.on("placed")
    async def handle(event, session):
        session.add(Effect(name=session.bind.dialect.name))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == ["postgresql"]


def test_around_can_be_async(shop):
    queue, seen = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://"))), []

    @queue.around
    @asynccontextmanager
    async def hook(event):
        seen.append("before")
        yield
        seen.append("after")

    @queue.on("placed")
    async def handle(event, session):
        seen.append("handler")

    shop.put("1")
    shop.work(queue)
    assert (seen, shop.errors()) == (["before", "handler", "after"], {})


def test_a_replica_does_not_see_the_writes_of_the_handler(shop, engine, other_database):
    replica, seen = create_engine("postgresql+psycopg:///other"), []

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None, **options):
            return replica if getattr(clause, "is_select", False) else engine

    queue = Queue(shop.queue, sessionmaker(class_=RoutingSession))

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))
        session.flush()
        seen.append(session.scalars(select(Effect.name)).all())

    shop.put("1")
    shop.work(queue)
    replica.dispose()
    assert (seen, shop.effects()) == ([[]], ["1"])


def test_a_forked_worker_leaves_the_connections_of_its_parent_alone(shop, engine):
    """gunicorn's --preload forks after the application has filled its pool."""
    queue = Queue(shop.queue, sessionmaker(engine))
    queue.on("placed")(lambda event, session: session.add(Effect(name=event.aggregate_id)))
    with engine.connect() as connection:
        pooled = connection.scalar(select(func.pg_backend_pid()))

    def last_use():
        return shop.connection.execute("SELECT query_start FROM pg_stat_activity WHERE pid = %s", [pooled]).fetchall()

    before = last_use()
    shop.put("1")
    if (child := os.fork()) == 0:
        try:
            shop.work(queue)
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert shop.effects() == ["1"]
    assert last_use() == before
    with engine.connect() as connection:
        assert connection.scalar(select(func.pg_backend_pid())) == pooled


def stored_events(shop, event_id):
    return shop.connection.execute("SELECT count(*) FROM outbox.events WHERE event_id = %s", [event_id]).fetchone()[0]


ROUTES_TO_PRIMARY = {
    "as in the manual": lambda session, clause: session._flushing or isinstance(clause, Update | Delete),
    "by the flush": lambda session, clause: session._flushing,
}


@pytest.fixture(params=ROUTES_TO_PRIMARY)
def routing_sessions(request, engine):
    replica = create_engine("postgresql+psycopg:///other")

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None):
            return engine if ROUTES_TO_PRIMARY[request.param](self, clause) else replica

    yield sessionmaker(class_=RoutingSession)
    replica.dispose()


def test_a_worker_uses_the_bind_of_a_write(shop, routing_sessions):
    check_all_or_nothing(shop, routing_sessions, lambda given: given)


def test_enqueue_and_deliver_use_the_bind_of_a_write(shop, routing_sessions):
    queue, event_ids = Queue(shop.queue, routing_sessions), []
    queue.on("placed")(lambda event, session: event_ids.append(enqueue(session, "invoice", 1, "issued", {})))
    with routing_sessions.begin() as session:
        event_ids.append(enqueue(session, "order", 1, "placed", {}))
        queue.deliver(session, "order", 1, "placed", {})
    assert [stored_events(shop, event_id) for event_id in event_ids] == [1, 1]


@pytest.mark.parametrize("end", ["close", "savepoint", "commit", "rollback"])
def test_a_session_names_the_event_that_it_drops(shop, engine, caplog, end):
    with Session(engine) as session:
        session.add(Effect(name="a repository commits"))
        session.commit()
        event_id = enqueue(session, "order", 1, "placed", {})
        if end == "savepoint":
            session.begin_nested().commit()
        elif end != "close":
            getattr(session, end)()
    assert stored_events(shop, event_id) == (end == "commit")
    assert [str(event_id) in message for message in caplog.messages] == [True] * (end in ("close", "savepoint"))


async def test_a_request_that_fails_after_a_commit_and_an_event_keeps_its_own_error():
    engine = create_async_engine("postgresql+psycopg://")
    with pytest.raises(KeyError):
        async with async_sessionmaker(engine)() as session:
            await session.commit()
            await aenqueue(session, "order", 1, "placed", {})
            raise KeyError
    await engine.dispose()


def test_a_session_that_drops_an_event_with_its_change_only_names_it(shop, engine, caplog):
    with Session(engine) as session:
        session.add(Effect(name="committed"))
        session.commit()
        session.add(Effect(name="dropped"))
        event_id = enqueue(session, "order", 1, "placed", {})
    assert (shop.effects(), stored_events(shop, event_id)) == (["committed"], 0)
    assert [(record.levelname, str(event_id) in record.message) for record in caplog.records] == [("WARNING", True)]


async def test_an_async_session_names_the_event_that_it_drops(caplog):
    engine = create_async_engine("postgresql+psycopg://")
    async with async_sessionmaker(engine)() as session:
        event_id = await aenqueue(session, "order", 1, "placed", {})
    await engine.dispose()
    assert str(event_id) in caplog.text


def test_a_session_in_the_transaction_of_a_connection_drops_no_event(shop, engine, caplog):
    with engine.begin() as connection, Session(connection) as session:
        event_id = enqueue(session, "order", 1, "placed", {})
    assert (stored_events(shop, event_id), caplog.messages) == (1, [])


@pytest.mark.parametrize("way", ["call", "configure"])
@pytest.mark.parametrize("tenant_has", ["schemas", "a search_path", "a database", "the usual engine"])
def test_the_engine_that_a_hook_chooses_is_not_ignored(shop, engine, way, tenant_has):
    tenant = {
        "schemas": engine.execution_options(schema_translate_map={None: "tenant"}),
        "a search_path": create_engine(engine.url, connect_args={"options": "-c search_path=tenant"}),
        "a database": create_engine("postgresql+psycopg:///other"),
        "the usual engine": engine,
    }[tenant_has]
    sessions = scoped_session(sessionmaker(engine))
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def as_tenant(event):
        sessions(bind=tenant) if way == "call" else sessions.configure(bind=tenant)
        try:
            yield
        finally:
            sessions.remove()
            sessions.configure(bind=engine)

    queue.on("placed")(lambda event, session: sessions.add(Effect(name="1")))
    shop.put("1")
    shop.work(queue)
    if tenant is engine:
        assert (shop.effects(), shop.errors()) == (["1"], {})
    else:
        assert shop.effects() == []
        assert "choose the tenant in the handler" in shop.errors()["1"]


def test_the_info_of_a_hook_reaches_the_session_of_its_handler(shop, engine):
    sessions = scoped_session(sessionmaker(engine))
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def as_tenant(event):
        if event.aggregate_id != "public":
            sessions.info["tenant"] = event.aggregate_id
        yield
        sessions.remove()

    queue.on("placed")(lambda event, session: session.add(Effect(name=session.info.get("tenant", "public"))))
    shop.put("acme", "public")
    shop.work(queue)
    assert shop.effects() == ["acme", "public"]


def test_an_engine_in_place_of_sessions_is_named_and_spends_no_attempt(shop, engine):
    queue = Queue(shop.queue, engine)
    queue.on("placed")(lambda event, session: None)
    shop.put("1")
    with pytest.raises(Exception, match="sessionmaker"):
        shop.work(queue)
    with Session(engine) as session, pytest.raises(Exception, match="sessionmaker"):
        queue.deliver(session, "order", 2, "placed", {})
    assert shop.errors() == {}


def test_a_function_can_make_the_sessions(shop, engine):
    check_all_or_nothing(shop, lambda: Session(engine), lambda given: given)


def test_copy_uses_the_connection_of_the_driver_in_a_worker_and_in_a_test(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        with session.connection().connection.driver_connection.cursor().copy("COPY effects FROM STDIN") as copy:
            copy.write_row([event.aggregate_id])
        if event.aggregate_id == "fails":
            raise ValueError

    with Session(engine) as session:
        queue.deliver(session, "order", "test", "placed", {})
        assert session.scalars(select(Effect.name)).all() == ["test"]
    shop.put("fails", "works")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["works"], ["fails"])


def test_copy_uses_the_connection_of_asyncpg(shop):
    pytest.importorskip("asyncpg")
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+asyncpg://")))

    @queue.on("placed")
    async def handle(event, session):
        pooled = await (await session.connection()).get_raw_connection()
        await pooled.driver_connection.copy_records_to_table("effects", records=[[event.aggregate_id]])
        if event.aggregate_id == "fails":
            raise ValueError

    shop.put("fails", "works")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["works"], ["fails"])


STRAY = text("INSERT INTO effects VALUES ('stray')")
LATE_USES = {
    "session": lambda session, connection, transaction: (session.execute(STRAY), session.commit()),
    "session's connection": lambda session, connection, transaction: session.connection().execute(STRAY),
    "connection": lambda session, connection, transaction: connection.execute(STRAY),
    "rollback": lambda session, connection, transaction: connection.rollback(),
    "close": lambda session, connection, transaction: connection.close(),
    "transaction": lambda session, connection, transaction: transaction.connection.execute(STRAY),
}


@pytest.mark.parametrize("use", LATE_USES)
def test_what_a_handler_keeps_does_not_reach_the_next_event(shop, engine, use):
    """A thread of an executor does not inherit the handler's context variables."""
    queue, kept = Queue(shop.queue, sessionmaker(engine)), []

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))
        session.flush()
        if kept:
            with ThreadPoolExecutor() as executor:
                executor.submit(LATE_USES[use], *kept)
        kept[:] = session, session.connection(), session.connection().get_transaction()

    shop.put("1", "2")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1", "2"], {})


def test_the_commit_of_a_kept_session_does_not_count_for_the_next_event(shop, engine):
    queue, kept = Queue(shop.queue, sessionmaker(engine)), []

    @queue.on("placed")
    def handle(event, session):
        if kept:
            with session:
                session.execute(STRAY)
                kept[0].commit()
        kept.append(session)

    shop.put("1", "2")
    shop.work(queue)
    assert (shop.effects(), len(shop.errors())) == ([], 1)


def test_a_spy_sees_the_calls_of_the_handler(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        with (
            patch.object(session, "rollback", wraps=session.rollback) as rollback,
            patch.object(session, "get_bind", wraps=session.get_bind),
            patch.object(session.connection(), "execute", wraps=session.connection().execute) as execute,
        ):
            session.add(Effect(name=event.aggregate_id))
            session.commit()
            session.rollback()
        assert (rollback.call_count, execute.call_count) == (1, 1)

    shop.put("1", "2")
    with patch.object(Session, "commit", autospec=True, side_effect=Session.commit) as commit:
        shop.work(queue)
    assert (shop.effects(), shop.errors(), commit.call_count) == (["1", "2"], {}, 4)


def test_a_rollback_right_after_a_commit_undoes_nothing(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))
        session.commit()
        if event.aggregate_id == "writes between":
            session.execute(text("WITH late AS (INSERT INTO effects VALUES ('between')) SELECT"))
        session.rollback()

    shop.put("commits", "writes between")
    shop.work(queue)
    assert shop.effects() == ["commits"]
    assert "transaction has ended" in shop.errors()["writes between"]


ROUTERS = {
    "SQLAlchemy's manual": lambda session, mapper, clause: mapper and issubclass(mapper.class_, Exception),
    "the class of a flush": lambda session, mapper, clause: session._flushing and mapper.class_,
    "the table": lambda session, mapper, clause: isinstance(clause, Update) and {"effects": 1}[clause.table.name],
}


@pytest.mark.parametrize("router", ROUTERS)
def test_a_routing_session_can_rely_on_its_usual_arguments(shop, engine, router):
    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None):
            ROUTERS[router](self, mapper, clause)
            return engine

    sessions = sessionmaker(class_=RoutingSession)
    check_all_or_nothing(shop, sessions, lambda given: given)
    with sessions.begin() as session:
        event_id = enqueue(session, "order", 1, "placed", {})
    assert stored_events(shop, event_id) == 1


def test_a_request_that_raises_drops_its_event_without_a_warning(engine, caplog):
    with suppress(KeyError), Session(engine) as session:
        enqueue(session, "order", 1, "placed", {})
        raise KeyError("not found")
    assert "dropped" not in caplog.text


def test_what_a_hook_notes_in_a_scoped_session_reaches_only_its_own_handler(shop, engine):
    sessions, seen = scoped_session(sessionmaker(engine)), []
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def as_user(event):
        if event.payload:
            sessions.info["user"] = event.payload["user"]
        yield

    queue.on("placed")(lambda event, session: seen.append(session.info.get("user")))
    shop.put("1", payload={"user": "ann"})
    shop.put("1")
    shop.work(queue)
    assert seen == ["ann", None]


def test_a_session_without_autobegin(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine, autobegin=False))

    @queue.on("placed")
    def handle(event, session):
        with session.begin():
            session.add(Effect(name=event.aggregate_id))

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1"], {})
