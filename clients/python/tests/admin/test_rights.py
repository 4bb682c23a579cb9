"""The admin's permissions, and the rights of the database's role."""

import pytest
from django.test import override_settings
from staff import LIST, notices

WHO_MAY = "outbox.grant_reader()"


def as_role(alias):
    return override_settings(OUTBOX_ADMIN_DATABASES=[alias])


def test_a_user_without_the_permission_sees_nothing(billing, staff, new_staff):
    billing.failing("1")
    key, client = staff.messages()["1 placed"].pk, new_staff().client
    for path in "", "history/", f"{key}/change/", f"{key}/history/", "default:1234567/change/":
        assert client.get(LIST + path).status_code == 403
    assert LIST not in client.get("/admin/").text


@pytest.mark.parametrize("action", ["retry", "park", "discard"])
def test_each_action_needs_its_own_permission(billing, staff, new_staff, action):
    billing.failing("1")
    lacking = new_staff(*{"view", "retry", "park", "discard"} - {action})
    assert f'value="{action}"' in staff.details("1 placed")
    assert f'value="{action}"' not in lacking.details("1 placed") + lacking.client.get(LIST).text
    lacking.confirm(staff.ask(action, "1 placed"))
    assert (staff.states(), billing.handle_all()) == ([("1 placed", "Failing")], [])


def test_the_retry_of_followers_needs_the_permission_to_retry(billing, new_staff):
    billing.parked("1", "paid")
    staff = new_staff("view", "discard")
    question = staff.ask("discard", "1 placed")
    assert 'name="followers"' not in question.text
    form = {"action": "discard", "_selected_action": "x", "confirmed": question.context["confirmed"], "followers": "on"}
    assert staff.client.post(LIST, form).status_code == 403
    assert billing.listed_in("parked_messages") == ["1 placed", "1 paid"]


def test_even_a_superuser_cannot_add_change_or_delete(billing, staff):
    billing.failing("1")
    staff.user.is_superuser = True
    staff.user.save()
    key = staff.messages()["1 placed"].pk
    assert [staff.client.post(LIST + path).status_code for path in ("add/", f"{key}/change/", f"{key}/delete/")] == [
        403
    ] * 3


def test_a_consumer_has_only_its_own_queues(billing, new_queue, staff):
    billing.failing("1")
    foreign = new_queue("foreign", role="auditor")
    foreign.failing("2")
    foreign.parked("3")
    assert list(staff.messages()) == ["1 placed"]
    assert WHO_MAY not in staff.client.get(LIST).text


def test_an_operator_acts_on_all_queues_and_learns_who_may_read_them(billing, staff):
    billing.failing("1", "secret")
    billing.parked("2", "paid")
    with as_role("on_call"):
        for page in staff.client.get(LIST).text, staff.details("1 placed"):
            assert WHO_MAY in page and "secret" not in page and "99.50" not in page
        assert staff.act("retry", "1 placed") == ["Retried 1 message."]
        staff.act("discard", "2 placed", followers="on")
    assert billing.handle_all() == ["1 placed", "2 paid"]


def test_a_monitor_with_a_queue_reads_and_changes_only_that(billing, new_queue, staff):
    billing.failing("1", "secret")
    new_queue("watched", role="watcher").failing("2", "its own error")
    with as_role("watcher"):
        assert all(text in staff.details("2 placed") for text in ("its own error", "99.50"))
        assert not any(text in staff.details("1 placed") for text in ("secret", "99.50"))
        assert "nothing was changed" in staff.act("retry", "1 placed")[0]
    assert (billing.handle_all(), staff.history()) == ([], [])


def test_a_reader_sees_all_texts(billing, staff):
    billing.failing("1", "secret")
    with as_role("auditor"):
        assert all(text in staff.details("1 placed") for text in ("secret", "99.50"))


@pytest.mark.parametrize("alias", ["stranger", "sqlite"])
def test_a_database_without_readable_queues_says_what_it_needs(billing, staff, alias):
    billing.failing("1")
    with as_role(alias):
        response = staff.client.get(LIST)
    assert "outbox.grant_consumer()" in notices(response)[0]
    assert response.context["cl"].result_count == 0


def test_a_reader_who_cannot_see_pauses_gets_the_list(billing, staff):
    billing.failing("1")
    with as_role("only_reader"):
        assert staff.states() == [("1 placed", "Failing")]
