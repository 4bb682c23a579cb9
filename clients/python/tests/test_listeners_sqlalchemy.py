"""The listeners of a session see in a handler what they see in a request with the same code, which commits the rest."""

import pytest
from sqlalchemy import create_engine, event, insert
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker
from sqlalchemy_models import Effect

from pg_outbox import outside
from pg_outbox.sqlalchemy import AsyncQueue, Queue


def names(rows):
    return sorted(row.name for row in rows)


def one_commit(session):
    row = Effect(name="a")
    session.add(row)
    session.commit()
    session.refresh(row)


def two_commits(session):
    for name in "ab":
        session.add(Effect(name=name))
        session.commit()


def a_changed_row(session):
    row = Effect(name="a")
    session.add(row)
    session.commit()
    row.name = "b"
    session.add(Effect(name="c"))
    session.commit()


def a_savepoint(session):
    with session.begin_nested():
        session.add(Effect(name="a"))
    session.add(Effect(name="b"))
    session.commit()


def a_closed_session(session):
    with session:
        two_commits(session)


def a_rollback_at_the_end(session):
    try:
        two_commits(session)
    finally:
        session.rollback()


def no_commit(session):
    session.add(Effect(name="a"))


def a_row_after_the_commit(session):
    one_commit(session)
    session.add(Effect(name="b"))


COMMITTING = [one_commit, two_commits, a_changed_row, a_savepoint, a_closed_session, a_rollback_at_the_end]


def in_an_attribute(sessions, seen):
    """A well-known tutorial fills its search index like this."""

    @event.listens_for(sessions, "before_commit")
    def collect(session):
        session._changes = {"add": list(session.new)}

    @event.listens_for(sessions, "after_commit")
    def announce(session):
        seen.append(names(session._changes["add"]))
        session._changes = None


def in_info(sessions, seen):
    event.listen(sessions, "before_commit", lambda session: session.info.update(rows=list(session.new)))
    event.listen(sessions, "after_commit", lambda session: seen.append(names(session.info.pop("rows"))))


def growing_in_info(sessions, seen):
    @event.listens_for(sessions, "after_flush")
    def collect(session, context):
        session.info.setdefault("names", []).extend(names(session.new))

    event.listen(sessions, "after_commit", lambda session: seen.extend(session.info.pop("names", [])))


def in_a_variable(sessions, seen):
    rows = []

    @event.listens_for(sessions, "before_commit")
    def collect(session):
        rows[:] = session.new

    event.listen(sessions, "after_commit", lambda session: seen.append(names(rows)))


def each_call(sessions, seen):
    for name in "before_commit", "before_flush", "after_flush", "after_commit", "after_rollback":
        event.listen(sessions, name, lambda *_, name=name: seen.append(name))


def compare(shop, engine, listen, work, *, has_committed=False):
    sessions, seen = sessionmaker(engine), []
    listen(sessions, seen)
    with sessions() as session:
        work(session)
        if not (has_committed or work in COMMITTING):
            session.commit()
    in_request = seen.copy(), shop.effects()
    seen.clear()
    shop.connection.execute("DELETE FROM effects")

    queue = Queue(shop.queue, sessions)
    queue.on("placed")(lambda event, session: work(session))
    shop.put("1")
    shop.work(queue)
    assert seen
    assert (seen, shop.effects()) == in_request


@pytest.fixture
def engine():
    engine = create_engine("postgresql+psycopg://")
    yield engine
    engine.dispose()


@pytest.mark.parametrize("work", [*COMMITTING, no_commit])
@pytest.mark.parametrize("listen", [in_an_attribute, in_info, growing_in_info])
def test_listeners_that_keep_their_rows_on_the_session(shop, engine, listen, work):
    compare(shop, engine, listen, work)


@pytest.mark.parametrize("listen", [in_a_variable, each_call])
def test_any_listener_of_a_single_commit(shop, engine, listen):
    compare(shop, engine, listen, no_commit)


@pytest.mark.parametrize("bind_of", [lambda session: session.bind, lambda session: session.get_bind()])
def test_a_listener_can_open_a_session_of_its_own(shop, engine, bind_of):
    def listen(sessions, seen):
        @event.listens_for(sessions, "after_commit")
        def audit(session):
            with Session(bind_of(session)) as own, own.begin():
                own.add(Effect(name="audit"))
            seen.append(shop.effects())

    compare(shop, engine, listen, no_commit)


def test_the_listeners_of_an_async_session(shop):
    class Listened(Session):
        pass

    seen, engine = [], create_async_engine("postgresql+psycopg://")
    in_info(Listened, seen)
    queue = AsyncQueue(shop.queue, async_sessionmaker(engine, sync_session_class=Listened))

    @queue.on("placed")
    async def handle(event, session):
        await session.run_sync(two_commits)

    shop.put("1")
    shop.work(queue)
    assert seen == [["a"], ["b"]]


def test_a_listener_reads_the_rows_of_a_tenant(shop, engine):
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")

    def work(session):
        session.connection(execution_options={"schema_translate_map": {None: shop.queue}})
        session.add(Effect(name="a"))
        session.commit()

    compare(shop, engine, in_info, work, has_committed=True)


def test_a_meant_write_to_another_database_after_the_last_commit_is_kept(shop, engine, other_database):
    queue, other = Queue(shop.queue, sessionmaker(engine)), create_engine("postgresql+psycopg:///other")

    @queue.on("placed")
    def handle(event, session):
        session.commit()
        with outside():
            session.connection(bind_arguments={"bind": other}).execute(insert(Effect).values(name="other"))

    shop.put("1")
    shop.work(queue)
    other.dispose()
    assert other_database.execute("SELECT name FROM effects").fetchall() == [("other",)]


def test_what_a_handler_notes_after_its_commit_reaches_before_commit(shop, engine):
    """An aggregate keeps its domain events in an attribute that is no column."""
    rows = []

    def listen(sessions, seen):
        @event.listens_for(sessions, "before_commit")
        def publish(session):
            for name in [name for row in session for name in vars(row).pop("events", [])]:
                session.add(Effect(name=name))
                seen.append(name)

    def work(session):
        rows.append(Effect(name="a"))
        session.add(rows[-1])
        session.commit()
        rows[-1].events = ["billed"]

    compare(shop, engine, listen, work)


def test_what_a_handler_notes_after_its_commit_reaches_after_commit(shop, engine):
    def listen(sessions, seen):
        event.listen(sessions, "after_begin", lambda session, *_: session.info.update(tasks=[]))
        event.listen(sessions, "after_commit", lambda session: seen.extend(session.info.pop("tasks")))

    def work(session):
        one_commit(session)
        session.info["tasks"].append("mail")

    compare(shop, engine, listen, work)


def two_savepoints(session):
    for name in "ab":
        with session.begin_nested():
            session.add(Effect(name=name))


@pytest.mark.parametrize("work", [two_commits, two_savepoints])
@pytest.mark.parametrize("moment", ["before_flush", "before_commit"])
def test_a_list_that_grows_by_assignment_announces_each_row_once(shop, engine, moment, work):
    def listen(sessions, seen):
        @event.listens_for(sessions, moment)
        def collect(session, *_):
            session.info["names"] = session.info.get("names", []) + names(session.new)

        event.listen(sessions, "after_commit", lambda session: seen.extend(session.info.pop("names", [])))

    compare(shop, engine, listen, work)


@pytest.mark.parametrize("moment", ["before_flush", "before_commit"])
def test_a_counter_counts_each_row_once(shop, engine, moment):
    def listen(sessions, seen):
        @event.listens_for(sessions, moment)
        def count(session, *_):
            session.info["count"] = session.info.get("count", 0) + len(session.new)

        event.listen(sessions, "after_commit", lambda session: seen.extend("x" * session.info.pop("count", 0)))

    compare(shop, engine, listen, two_commits)


def test_a_dict_that_grows_by_assignment_announces_each_row_once(shop, engine):
    def listen(sessions, seen):
        @event.listens_for(sessions, "before_commit")
        def collect(session):
            session.info["rows"] = session.info.get("rows", {}) | {row.name: [row] for row in session.new}

        event.listen(sessions, "after_commit", lambda session: seen.extend(session.info.pop("rows")))

    compare(shop, engine, listen, two_commits)


def built_anew(sessions, seen):
    """after_commit may not query, so before_commit makes messages of all rows that were flushed."""

    @event.listens_for(sessions, "after_flush")
    def collect(session, context):
        session.info.setdefault("flushed", []).extend(names(session.new))

    @event.listens_for(sessions, "before_commit")
    def prepare(session):
        session.flush()
        session.info["messages"] = [{"name": name} for name in session.info.get("flushed", [])]

    @event.listens_for(sessions, "after_commit")
    def send(session):
        session.info.pop("flushed", None)
        seen.extend(message["name"] for message in session.info["messages"])


@pytest.mark.parametrize("work", [*COMMITTING, no_commit, a_row_after_the_commit, two_savepoints])
def test_a_list_that_is_built_anew_announces_each_row_once(shop, engine, work):
    compare(shop, engine, built_anew, work)


def test_a_list_that_is_built_anew_is_not_repeated_for_another_listener(shop, engine):
    def listen(sessions, seen):
        built_anew(sessions, seen)
        in_info(sessions, [])

    compare(shop, engine, listen, two_commits)


def test_a_list_that_a_rollback_has_emptied_announces_no_row_twice(shop, engine):
    sessions, seen = sessionmaker(engine), []
    built_anew(sessions, seen)
    event.listen(sessions, "after_rollback", lambda session: session.info.pop("flushed", None))
    queue = Queue(shop.queue, sessions)

    @queue.on("placed")
    def handle(event, session):
        two_savepoints(session)
        session.begin_nested().rollback()

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), len(seen)) == (["a", "b"], len(set(seen)))


def test_a_list_that_grows_has_the_row_after_the_last_commit(shop, engine):
    compare(shop, engine, growing_in_info, a_row_after_the_commit)


def test_a_note_that_never_becomes_empty_arrives_as_the_last_commit_has_left_it(shop, engine):
    sessions, seen = sessionmaker(engine), []
    in_info(sessions, seen)
    queue = Queue(shop.queue, sessions)
    queue.on("placed")(lambda event, session: a_row_after_the_commit(session))
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), seen) == (["a", "b"], [["b"]])


def test_a_listener_without_notes_runs_once_for_one_commit(shop):
    sessions, calls = sessionmaker(create_engine("postgresql+psycopg://")), []
    in_an_attribute(sessions, [])
    event.listen(sessions, "after_commit", calls.append)
    queue = Queue(shop.queue, sessions)
    queue.on("placed")(lambda _, session: one_commit(session))
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), len(calls)) == (["a"], 1)


def test_a_listener_sees_a_change_that_follows_the_last_commit(shop):
    sessions, row, seen = sessionmaker(create_engine("postgresql+psycopg://")), Effect(name="a"), []
    in_an_attribute(sessions, [])
    event.listen(sessions, "after_commit", lambda session: seen.append(row.name))
    queue = Queue(shop.queue, sessions)

    @queue.on("placed")
    def handle(_, session):
        session.add(row)
        session.commit()
        row.name = "b"

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), seen) == (["b"], ["b"])
