"""When the hooks of around() begin and end, and what their errors do."""

from contextlib import contextmanager, nullcontext, suppress

import psycopg
import pytest

from pg_outbox.psycopg import Queue


@pytest.fixture
def queue(shop):
    queue = Queue(shop.queue, psycopg.connect)

    @queue.on("placed")
    def handle(event, connection):
        connection.execute("INSERT INTO effects VALUES (%s)", [event.aggregate_id])
        if event.aggregate_id == "fails":
            raise ValueError

    return queue


def test_hooks_nest_in_their_order_and_only_the_option_includes_the_commit(shop, queue):
    seen = []

    def noting(name):
        @contextmanager
        def hook(event):
            seen.append(name)
            yield
            seen.append((name, shop.effects()))

        return hook

    queue.around(include_commit=True)(noting("a"))
    queue.around(noting("b"), include_commit=True)
    queue.around()(noting("c"))
    queue.around(noting("d"))
    shop.put("1")
    shop.work(queue)
    assert seen == ["a", "b", "c", "d", ("d", []), ("c", []), ("b", ["1"]), ("a", ["1"])]


def test_a_hook_cannot_include_the_commit_inside_one_that_does_not(queue):
    queue.around(lambda event: nullcontext())
    with pytest.raises(ValueError, match="include_commit"):
        queue.around(lambda event: nullcontext(), include_commit=True)


@pytest.mark.parametrize(("include_commit", "effects", "parked"), [(False, [], ["1"]), (True, ["1"], [])])
def test_an_error_at_the_end_of_a_hook_undoes_what_is_not_committed(
    shop, queue, caplog, include_commit, effects, parked
):
    @queue.around(include_commit=include_commit)
    @contextmanager
    def hook(event):
        yield
        raise KeyError("too late")

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (effects, parked)
    assert "too late" in caplog.text


@pytest.mark.parametrize("include_commit", [False, True])
def test_a_hook_cannot_hide_the_error_of_its_handler(shop, queue, include_commit):
    queue.around(lambda event: suppress(Exception), include_commit=include_commit)
    shop.put("fails", "works")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["works"], ["fails"])


def test_a_hook_cannot_hide_a_failed_commit(shop):
    queue = Queue(shop.queue, psycopg.connect)
    queue.around(lambda event: suppress(Exception), include_commit=True)

    @queue.on("placed")
    def handle(event, connection):
        connection.execute("CREATE TEMP TABLE twice (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        connection.execute("INSERT INTO twice VALUES (1), (1)")

    shop.put("1")
    shop.work(queue)
    assert "swallowed" in shop.errors()["1"]
