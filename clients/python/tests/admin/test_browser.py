"""The page in a real browser."""

import json
import os
import threading

import pytest
from browser import Browser
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application
from staff import LIST

pytestmark = pytest.mark.skipif(not os.environ.get("CHROMIUM"), reason="no browser")

MARKUP = "\"'><img src=x onerror=window.ran=1><script>window.ran=1</script>%s{{7}}"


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

    browser.click("#result_list tbody tr:nth-child(2) a")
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
    browser.click("#site-name a")
    check("recent")
