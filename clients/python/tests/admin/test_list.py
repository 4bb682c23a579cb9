"""What the page shows."""

import pytest
from django.db import connection
from staff import LIST, notices


def test_failures_come_before_followers_and_snoozed_messages(billing, staff):
    billing.snoozed("1")
    billing.parked("2", "paid")
    billing.failing("3")
    billing.put("4")
    assert staff.states() == [
        ("3 placed", "Failing"),
        ("2 placed", "Parked"),
        ("2 paid", "Parked behind"),
        ("1 placed", "Snoozed"),
    ]


def test_filters_and_the_search_narrow_the_list(billing, new_queue, staff):
    event_id = billing.failing("1", "the card has expired")
    billing.parked("2")
    new_queue("shipping").failing("3")
    assert list(staff.messages("?queue=billing")) == ["1 placed", "2 placed"]
    assert list(staff.messages("?state__exact=1")) == ["1 placed", "3 placed"]
    assert list(staff.messages("?queue=shipping&state__exact=2")) == []
    assert list(staff.messages("?queue=it's+%25s+gone")) == []
    assert ">emptied</a>" in staff.client.get(f"{LIST}?queue=emptied").text
    assert list(staff.messages(f"?q={event_id}")) == list(staff.messages("?q=expired")) == ["1 placed"]
    assert list(staff.messages("?o=-1")) == ["3 placed", "2 placed", "1 placed"]


def test_the_details_have_the_error_the_payload_and_the_headers(billing, staff):
    billing.failing("1", "no such customer")
    page = staff.details("1 placed")
    assert all(text in page for text in ("no such customer", "99.50", "acme"))
    assert "Cut short" not in page


def test_a_large_payload_is_cut_short(billing, staff):
    billing.failing("1", payload={"a": "é" * 1_000_000})
    page = staff.details("1 placed")
    assert "the first 10,000 of 1,000,009 characters" in page
    assert len(page) < 30_000


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        (b"\xff\x00<b>" * 100, ["ff 00 3c 62 3e", "Binary", "the first 256 of 500 bytes"]),
        (b"a" + "é".encode() * 6000, ["aéé", "the first 10,000 of 12,001 bytes"]),
        (b"<b>\x1b[2J", [r"&lt;b&gt;\x1b[2J"]),
    ],
    ids=["binary", "long text", "text"],
)
def test_a_body_that_is_not_json_is_shown_as_what_it_is(billing, staff, body, shown):
    billing.failing("1")
    # Only a stream delivers such a body.
    billing.sql("UPDATE outbox.queued_message SET message.payload = NULL, message.data = %s", body)
    page = staff.details("1 placed")
    assert [text for text in shown if text not in page] == []


@pytest.mark.parametrize("key", ["default:1234567", "default:x'", "nowhere:1", "1"])
def test_the_address_of_no_message_leads_to_the_list(staff, key):
    response = staff.client.get(f"{LIST}{key}/change/", follow=True)
    assert response.redirect_chain == [(LIST, 302)]
    assert "not failing or parked now" in notices(response)[0]


def rows_read(plan):
    is_queue = plan.get("Relation Name") == "queued_message"
    own = (plan["Actual Rows"] + plan.get("Rows Removed by Filter", 0)) * plan["Actual Loops"] if is_queue else 0
    return own + sum(map(rows_read, plan.get("Plans", [])))


def test_the_list_reads_no_waiting_message_even_without_statistics(billing, staff):
    billing.failing("1")
    billing.parked("2")
    put = "SELECT count(outbox.put_message(%s, 'order', 'w' || n, 'placed', '{}')) FROM generate_series(1, 500) n"
    billing.sql(put, billing.name)
    plans = []

    def explain(execute, sql, values, many, context):
        if "FROM outbox." in sql:
            execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}", values, many, context)
            plans.append(context["cursor"].fetchone()[0][0]["Plan"])
        return execute(sql, values, many, context)

    with connection.execute_wrapper(explain):
        assert len(staff.messages()) == 2
    assert len(plans) == 3
    assert all(0 < rows_read(plan) < 20 for plan in plans)
