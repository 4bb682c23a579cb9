"""What the actions do, also beside handlers and colleagues."""

import pytest
from staff import LIST, notices

from pg_outbox.django_admin import _confirming

CHANGED = "1 message that changed meanwhile, or that a handler has now."


def test_a_question_names_the_event_and_changes_nothing(billing, staff):
    event_id = billing.failing("1")
    assert f"order 1 placed ({event_id} in billing): failing" in staff.ask("discard", "1 placed").text
    assert (billing.listed_in("failing_messages"), staff.history()) == (["1 placed"], [])


def test_a_retry_makes_just_the_chosen_messages_due(billing, staff):
    billing.failing("1")
    billing.failing("2")
    billing.put("2", "paid")
    billing.parked("3", "paid", "shipped")
    billing.parked("4")
    billing.failing("5")
    said = staff.act("retry", "1 placed", "2 placed", "3 placed", "3 paid")
    assert said == ["Retried 4 messages.", "Also retried 1 message of the same aggregates."]
    handled = billing.handle_all()
    handled.remove("2 paid")
    assert handled == ["1 placed", "2 placed", "3 placed", "3 paid", "3 shipped"]
    assert staff.history() == [(f"order {name}", "Retried.") for name in ("1 placed", "2 placed", "3 placed", "3 paid")]


def test_a_retry_ends_a_snooze(billing, staff):
    billing.snoozed("1")
    billing.snoozed("2")
    assert staff.act("retry", "1 placed") == ["Retried 1 message."]
    assert billing.handle_all() == ["1 placed"]


def test_all_that_a_filter_finds_can_be_retried(billing, new_queue, staff, monkeypatch):
    shipping = new_queue("shipping")
    shipping.parked("0")
    for number in range(1, 103):
        billing.parked(str(number))
    form = {"action": "retry", "index": 0, "select_across": 1, "_selected_action": staff.messages()["1 placed"].pk}
    with monkeypatch.context() as patch:
        patch.setattr(_confirming, "MOST_MESSAGES", 101)
        assert "at most 101" in notices(staff.client.post(f"{LIST}?queue=billing", form, follow=True))[0]
    assert staff.confirm(staff.client.post(f"{LIST}?queue=billing&p=2", form)) == ["Retried 102 messages."]
    assert (len(billing.handle_all()), shipping.handle_all()) == (102, [])


def test_parking_takes_the_followers_along_and_is_in_the_history(billing, staff):
    billing.failing("1")
    billing.put("1", "paid")
    billing.parked("2")
    question = staff.ask("park", "1 placed", "2 placed")
    assert notices(question) == ["Left out 1 message that had already been parked."]
    assert staff.confirm(question) == ["Parked 1 message.", "Also parked 1 message of the same aggregate."]
    assert billing.listed_in("parked_messages") == ["1 placed", "1 paid", "2 placed"]
    assert "Parked." in staff.client.get(f"{LIST}{staff.messages()['1 placed'].pk}/history/").text


def test_the_discard_of_a_parked_message_leaves_the_followers_parked(billing, staff):
    billing.parked("1", "paid")
    assert staff.act("discard", "1 placed") == [
        "Discarded 1 message.",
        "Left 1 message of the same aggregate parked. New ones are parked too, until a retry.",
    ]
    assert (billing.listed_in("parked_messages"), billing.handle_all()) == (["1 paid"], [])
    assert staff.history() == [("order 1 placed", "Discarded.")]


def test_a_discard_offers_to_retry_the_followers(billing, new_queue, staff):
    shipping = new_queue("shipping")
    shipping.parked("1", "packed")
    billing.parked("1", "paid", "shipped", "returned")
    billing.parked("2", "paid")
    question = staff.ask("discard", "1 placed", "1 shipped", "2 paid", query="?queue=billing")
    assert 'name="followers"' in question.text
    said = staff.confirm(question, followers="on")
    assert said == ["Discarded 3 messages.", "Also retried 2 messages of the same aggregates."]
    assert (billing.handle_all(), shipping.handle_all()) == (["1 paid", "1 returned"], [])
    assert staff.history()[3:] == [("order 1 paid", "Retried.")]


def test_a_message_that_a_colleague_has_discarded_takes_no_other_along(billing, staff):
    billing.parked("1", "paid")
    question = staff.ask("discard", "1 placed")
    staff.act("discard", "1 placed")
    assert staff.confirm(question, followers="on") == ["1 message had already been discarded."]
    assert (billing.listed_in("parked_messages"), len(staff.history())) == (["1 paid"], 1)


def test_a_message_that_a_colleague_has_retried_is_not_discarded(billing, staff):
    billing.parked("1")
    question = staff.ask("discard", "1 placed")
    staff.act("retry", "1 placed")
    assert staff.confirm(question) == [f"Did not discard {CHANGED}"]
    assert billing.handle_all() == ["1 placed"]


def test_a_failing_message_is_discarded_although_it_has_become_due(billing, staff):
    billing.failing("1")
    question = staff.ask("discard", "1 placed")
    billing.sql("UPDATE outbox.queued_message SET due_at = now()")
    assert staff.confirm(question) == ["Discarded 1 message."]


def test_an_action_before_the_question_is_not_taken_for_its_answer(billing, staff):
    billing.failing("1")
    staff.act("retry", "1 placed")
    question = staff.ask("retry", "1 placed")
    billing.handle_all()
    assert staff.confirm(question) == [f"Did not retry {CHANGED}"]


def test_a_message_that_has_gone_before_the_question_is_reported(billing, staff):
    form = {"action": "retry", "index": 0, "_selected_action": "default:1234567"}
    assert notices(staff.client.post(LIST, form, follow=True)) == ["Left out 1 message that changed meanwhile."]


def test_a_message_that_a_handler_has_is_left_alone(billing, staff):
    billing.parked("1")
    staff.act("retry", "1 placed")
    ((event_id,),) = billing.sql("SELECT event_id FROM outbox.receive('billing', lease => '1 h')")
    with billing.connect() as handler:
        handler.execute("SELECT outbox.take('billing', %s)", [event_id])
        assert staff.act("discard", "1 placed") == [f"Did not discard {CHANGED}"]
        handler.rollback()
    assert billing.listed_in("failing_messages") == ["1 placed"]


def test_a_lock_that_lasts_undoes_the_whole_action(billing, staff):
    billing.failing("1")
    billing.parked("2")
    number = staff.messages()["2 placed"].number
    with billing.connect() as colleague:
        # If the page waited without a limit, the test would hang.
        colleague.execute("SET idle_in_transaction_session_timeout = '60s'")
        colleague.execute("SELECT outbox.retry_parked('OUTBOX', 'billing', %s)", [number])
        (said,) = staff.act("discard", "1 placed", "2 placed")
        colleague.rollback()
    assert "nothing was changed" in said and "lock timeout" in said
    assert (staff.states(), staff.history()) == ([("1 placed", "Failing"), ("2 placed", "Parked")], [])


def test_the_parked_messages_of_a_handler_in_sql_are_retried_and_discarded(billing, staff):
    if not billing.sql("SELECT 1 FROM pg_extension WHERE extname = 'outbox'"):
        pytest.skip("the kit has no handlers in SQL")
    billing.sql("CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS ''")
    billing.sql("""
        SET ROLE app;
        SELECT outbox.subscribe('OUTBOX', 'in_sql', 'handle');
        SELECT outbox.pause_subscription('OUTBOX', 'in_sql');
        RESET ROLE""")
    try:
        # The pause keeps the subscription's worker from handling the retry before the test has looked.
        billing.sql("""
            INSERT INTO outbox.parked_message (subscription, error_code, last_error, attempts,
                message.event_id, message.aggregate_type, message.aggregate_id, message.event_type)
            SELECT s.id, '22012', 'division by zero', 5, gen_random_uuid(), 'order', i::text, 'placed'
            FROM outbox.subscription s, generate_series(1, 3) i WHERE s.durable = 'in_sql'""")
        assert staff.states() == [(f"{number} placed", "Parked") for number in (1, 2, 3)]
        assert "division by zero" in staff.details("1 placed")
        assert staff.act("retry", "1 placed") == [
            "Retried 1 message.",
            "The queue in_sql is paused, so its messages wait for outbox.resume_subscription().",
        ]
        assert staff.act("discard", "2 placed") == ["Discarded 1 message."]
        assert staff.states() == [("3 placed", "Parked"), ("1 placed", "Paused")]
        assert notices(staff.ask("retry", "1 placed")) == ["Left out 1 message that had already been retried."]
        left = billing.sql("SELECT aggregate_id, retry FROM outbox.parked_messages ORDER BY id")
        assert left == [("1", True), ("3", False)]
    finally:
        billing.sql("SELECT outbox.unsubscribe('OUTBOX', 'in_sql', forget => true); DROP FUNCTION handle")
