"""The page in a real browser."""

import json
import os
import threading
import time

import pytest
from browser import Browser
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.signals import request_started
from django.core.wsgi import get_wsgi_application
from django.db import connections
from django.test import override_settings
from psycopg import IsolationLevel
from staff import LIST

from pg_outbox.django_admin.admin import MessageAdmin

pytestmark = pytest.mark.skipif(not os.environ.get("CHROMIUM"), reason="no browser")

MARKUP = "\"'><img src=x onerror=window.ran=1><script>window.ran=1</script>%s{{7}}"
YES = "#content input[type=submit]"


@pytest.fixture
def browser(staff, tmp_path):
    """It is logged in, and shows the admin's first page."""
    with ThreadedWSGIServer(("127.0.0.1", 0), WSGIRequestHandler) as server:
        server.set_app(StaticFilesHandler(get_wsgi_application()))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/admin/"
        browser = Browser(os.environ["CHROMIUM"], tmp_path)
        try:
            browser.call(
                "Network.setCookie", url=url, path="/", name="sessionid", value=staff.client.session.session_key
            )
            browser.follow(f"location = {json.dumps(url)}")
            yield browser
            assert browser.errors == []
        finally:
            browser.close()
            server.shutdown()


def ask(browser, action, *events):
    """Selects these rows of the list, and goes to the question."""
    rows = browser.texts(".field-event")
    for event in events:
        browser.run(f"document.querySelectorAll('.action-select')[{rows.index(event)}].click()")
    browser.run(f"document.querySelector('select[name=action]').value = '{action}'")
    browser.click("button[name=index]")


def confirm(browser):
    browser.click(YES)
    return browser.texts(".messagelist li")


def act(browser, action, *events):
    ask(browser, action, *events)
    return confirm(browser)


def states(browser):
    return dict(zip(browser.texts(".field-event"), browser.texts(".field-state"), strict=True))


def search(browser, words):
    browser.run(f"document.querySelector('#searchbar').value = {json.dumps(words)}")
    browser.click("#changelist-search [type=submit]")
    return browser.texts(".field-event")


def test_a_user_retries_from_the_list_and_discards_from_the_details(billing, new_queue, browser):
    billing.failing("1042", "ValueError: no such customer: 77\n  raised in shop.outbox_handlers.bill")
    billing.parked("1043", "paid")
    new_queue("shipping").snoozed("1044")
    browser.click(f'a[href="{LIST}"]')
    browser.look("list")
    browser.click('#changelist-filter a[href="?queue=billing"]')
    browser.run("document.querySelector('.action-select').click(); document.querySelector('select').value = 'retry'")
    browser.click("button[name=index]")
    browser.click("#content input[type=submit]")
    assert browser.text(".messagelist") == "Retried 1 message."
    assert billing.handle_all() == ["1042 placed"]

    browser.open(LIST)
    browser.click("#result_list tbody a")
    browser.look("details")
    browser.click("button[value=discard]")
    browser.look("question")
    browser.run("document.querySelector('[name=followers]').click()")
    browser.click("#content input[type=submit]")
    browser.look("answer")
    assert billing.handle_all() == ["1043 paid"]


def test_the_texts_of_users_stay_text(billing, browser):
    billing.failing(MARKUP, f"{MARKUP}\x1b\u202e{'x' * 900}", payload={MARKUP: "y" * 20_000})
    # subscribe_queue() refuses such a name.
    rename = "WITH q AS (UPDATE outbox.queue SET name = %s) UPDATE outbox.subscription SET durable = %s"
    billing.sql(rename, MARKUP, MARKUP)
    billing.name = MARKUP

    def check(name):
        browser.look(f"markup-{name}")
        assert MARKUP[:20] in browser.text("#content")
        assert browser.run("[window.ran, document.querySelector('img[src=x]')]") == [None, None]

    browser.click(f'a[href="{LIST}"]')
    browser.click('#changelist-filter a[href^="?queue="]')
    check("list")
    browser.click("#result_list tbody a")
    check("details")
    assert browser.text(".field-error pre").startswith(MARKUP + r"\x1b\u202e")
    clipped = "[...document.querySelectorAll('.form-row, pre')].filter((box) => box.scrollWidth > box.clientWidth)"
    assert browser.run(f"{clipped}.length") == 0
    browser.click("button[value=park]")
    check("question")
    browser.click("#content input[type=submit]")
    assert browser.text(".messagelist") == "Parked 1 message."
    browser.click("a.historylink")
    check("history")
    browser.click("#site-name a")
    check("recent")


def test_an_aggregate_goes_on_after_its_failing_message_is_discarded(billing, browser):
    billing.failing("1")
    billing.put("1", "paid")
    billing.put("1", "shipped")
    browser.open(LIST)
    ask(browser, "discard", "order 1 placed")
    question = browser.text("#content")
    said = confirm(browser)
    billing.put("1", "returned")
    assert billing.handle_all() == ["1 paid", "1 shipped", "1 returned"]
    assert (said, states(browser)) == (["Discarded 1 message."], {})
    assert "goes on" in question and "parked" not in question


def test_questions_and_notices_count_the_messages_that_are_parked_behind(billing, browser):
    billing.failing("1")
    billing.put("1", "paid")
    billing.put("1", "shipped")
    billing.parked("2", "paid")
    browser.open(f"{LIST}?q=placed")
    said = act(browser, "park", "order 1 placed")
    assert said == ["Parked 1 message.", "Also parked 2 messages of the same aggregate."]
    ask(browser, "discard", "order 1 placed")
    assert "2 messages will stay parked" in browser.text("#content")
    discarded, left = confirm(browser)
    assert discarded == "Discarded 1 message." and "2 messages of the same aggregate parked" in left
    assert billing.listed_in("parked_messages") == ["1 paid", "1 shipped", "2 placed", "2 paid"]


@pytest.fixture
def slow_network():
    """Each request takes longer than a double click."""

    def delay(**_):
        time.sleep(0.3)

    yield lambda: request_started.connect(delay)
    request_started.disconnect(delay)


def test_a_double_click_acts_once_and_says_so(billing, staff, browser, slow_network):
    billing.parked("1")
    browser.open(LIST)
    ask(browser, "discard", "order 1 placed")
    slow_network()
    browser.double_click(YES)
    assert browser.texts(".messagelist li") == ["Discarded 1 message."]
    assert (states(browser), staff.history()) == ({}, [("order 1 placed", "Discarded.")])


@pytest.mark.parametrize(("action", "past"), [("discard", "discarded"), ("park", "parked")])
def test_an_answer_that_is_sent_again_says_that_it_is_done(billing, staff, browser, action, past):
    billing.failing("1")
    browser.open(LIST)
    ask(browser, action, "order 1 placed")
    staff.act(action, "1 placed")
    assert confirm(browser) == [f"1 message had already been {past}."]


def test_the_history_outlasts_its_message(billing, staff, browser):
    billing.failing("1")
    billing.failing("2")
    billing.failing("3")
    keys = {name: message.pk for name, message in staff.messages().items()}
    browser.open(LIST)
    act(browser, "park", "order 1 placed")
    act(browser, "retry", "order 1 placed")
    act(browser, "discard", "order 2 placed")
    assert billing.handle_all() == ["1 placed"]

    def history():
        return [row.split("\t")[1:3] for row in browser.texts("#change-history tbody tr")]

    user = staff.user.username
    browser.open(f"{LIST}{keys['2 placed']}/history/")
    assert history() == [[user, "Discarded."]]
    browser.open(f"{LIST}{keys['3 placed']}/history/")
    assert history() == []

    browser.click("#site-name a")
    # Django begins each entry with a line for screen readers.
    recent = [entry.partition(" (")[0].splitlines()[-1] for entry in browser.texts(".actionlist li")]
    assert recent == ["Discarded order 2 placed", "Retried order 1 placed", "Parked order 1 placed"]
    browser.click(".actionlist a")
    assert history() == [[user, "Retried."], [user, "Parked."]]

    browser.open(LIST)
    browser.click("a.historylink")
    browser.look("history")
    assert history()[:3] == [[user, "Discarded."], [user, "Retried."], [user, "Parked."]]


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_each_action_works_at_repeatable_read(billing, browser, monkeypatch, atomic_requests):
    # Each request has a thread of its own, and so a new connection.
    monkeypatch.setitem(connections.settings["default"], "OPTIONS", {"isolation_level": IsolationLevel.REPEATABLE_READ})
    monkeypatch.setitem(connections.settings["default"], "ATOMIC_REQUESTS", atomic_requests)
    for aggregate in "123":
        billing.failing(aggregate)
    browser.open(LIST)
    assert act(browser, "park", "order 1 placed") == ["Parked 1 message."]
    assert act(browser, "discard", "order 1 placed", "order 2 placed") == ["Discarded 2 messages."]
    assert act(browser, "retry", "order 3 placed") == ["Retried 1 message."]
    assert (billing.handle_all(), billing.listed_in("parked_messages")) == (["3 placed"], [])


def test_a_search_for_an_aggregate_finds_just_its_messages(billing, browser):
    billing.parked("42", "paid", "shipped")
    billing.failing("7", "order 42 has no customer")
    billing.failing("421", "HTTP 429")
    of_order = ["order 42 placed", "order 42 paid", "order 42 shipped"]
    browser.open(LIST)
    assert search(browser, "order 42") == search(browser, " 42") == of_order
    assert search(browser, "order 42 paid") == ["order 42 paid"]
    assert browser.texts(".outbox-search") == []
    assert search(browser, '"42"') == ["order 7 placed", "order 421 placed", *of_order]
    assert search(browser, "429") == ["order 421 placed"]
    assert "errors" in browser.text(".outbox-search")
    browser.open(f"{LIST}?state__exact=1")
    assert search(browser, "42") == []


def test_a_retried_message_is_due_or_paused_and_a_snoozed_one_is_called_so(billing, new_queue, browser):
    shipping = new_queue("shipping")
    billing.failing("1")
    billing.parked("2")
    billing.snoozed("3")
    shipping.parked("4")
    shipping.pause()
    browser.open(LIST)
    assert act(browser, "retry", "order 2 placed") == ["Retried 1 message."]
    ask(browser, "retry", "order 4 placed")
    assert "shipping is paused" in browser.text("#content")
    assert "shipping is paused" in confirm(browser)[1]
    browser.look("states")
    assert list(states(browser).items()) == [
        ("order 1 placed", "Failing"),
        ("order 2 placed", "Due"),
        ("order 4 placed", "Paused"),
        ("order 3 placed", "Snoozed"),
    ]
    assert browser.texts(".field-next_attempt_at")[2] == "-"

    billing.sql("SELECT event_id FROM outbox.receive('billing', lease => '1 h')")
    shipping.resume()
    browser.open(LIST)
    assert list(states(browser).values()) == ["Failing", "Due", "Running", "Snoozed"]


def test_long_ids_and_errors_fit_and_can_be_told_apart(new_queue, browser):
    queue = new_queue("invoicing-of-the-european-warehouses")
    shared = "tenant-0190f5fe-7d4e-7cc1-a5cf-6f0e5"
    for aggregate in f"{shared}1", f"{shared}2", f"{shared}3{shared}", f"{shared}4{shared}", "x" * 250 + "5":
        queue.failing(aggregate, "connection_refused " * 100)
    queue.failing("x" * 250 + "6")
    browser.open(LIST)
    browser.look("long")
    assert browser.run(
        "[...document.querySelectorAll('.results')].map((box) => box.scrollWidth - box.clientWidth)"
    ) == [0]
    assert len(set(browser.texts(".field-event"))) == 6
    browser.click("#result_list tbody a")
    browser.look("long-details")
    assert "first 1,000 characters" in browser.text(".field-error")
    browser.click("a.closelink")
    browser.click("#result_list tbody tr:last-child a")
    assert "characters" not in browser.text(".field-error")


def test_an_action_in_the_list_returns_to_its_page_or_to_the_last_one(billing, browser, monkeypatch):
    monkeypatch.setattr(MessageAdmin, "list_per_page", 2)
    for aggregate in "12345":
        billing.parked(aggregate)
    browser.open(f"{LIST}?queue=billing&o=-1&p=2")
    act(browser, "discard", "order 3 placed")
    assert list(states(browser)) == ["order 2 placed", "order 1 placed"]
    act(browser, "discard", "order 2 placed", "order 1 placed")
    assert list(states(browser)) == ["order 5 placed", "order 4 placed"]
    assert "queue=billing" in browser.address()


def test_an_action_in_the_details_returns_there_or_to_the_list_as_it_was(billing, browser):
    billing.failing("1")
    narrowed = f"{LIST}?queue=billing&state__exact=1"
    browser.open(narrowed)
    browser.click("#result_list tbody a")
    details = browser.address()
    browser.click("button[value=park]")
    browser.click("a.cancel-link")
    assert browser.address() == details
    browser.click("button[value=park]")
    assert (confirm(browser), browser.address()) == (["Parked 1 message."], details)
    browser.click("button[value=discard]")
    assert (confirm(browser), browser.address()) == (["Discarded 1 message."], narrowed)


def test_the_list_says_what_it_does_not_count(billing, browser):
    browser.open(LIST)
    assert all(text in browser.text("#content") for text in ("only the queues of", "wait behind"))
    with override_settings(OUTBOX_ADMIN_DATABASES=["on_call"]):
        browser.open(LIST)
    assert "only the queues of" not in browser.text("#content")


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.skipif("HAS_SIDECAR" not in os.environ, reason="no sidecar fills the queues")
def test_events_that_come_through_a_sidecar_go_on_after_a_discard(new_queue, browser):
    invoicing = new_queue("invoicing")

    def publish(*event_types):
        for event_type in event_types:
            invoicing.sql("SELECT outbox.enqueue('order', '1', %s, '{}')", event_type)
        last = "SELECT id FROM outbox.queued_message WHERE (message).event_type = %s"
        wait_for(lambda: invoicing.sql(last, event_types[-1]))

    publish("placed", "paid", "shipped")
    invoicing.fail_next()
    browser.open(LIST)
    assert act(browser, "retry", "order 1 placed") == ["Retried 1 message."]
    assert states(browser) == {"order 1 placed": "Due"}
    assert act(browser, "discard", "order 1 placed") == ["Discarded 1 message."]
    publish("returned")
    assert invoicing.handle_all() == ["1 paid", "1 shipped", "1 returned"]
