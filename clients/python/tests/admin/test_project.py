"""The page beside the rest of a project: its commands, its databases and its router."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, transaction
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from staff import LIST


def manage(*arguments, **variables):
    command = [sys.executable, "-W", "error", "-m", "django", *arguments]
    folder = Path(__file__).parent / "project"
    result = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout


def test_a_project_with_only_pg_outbox_gets_nothing_of_the_page():
    program = "import sys; print([name for name in sys.modules if name.startswith('pg_outbox') and 'admin' in name])"
    program += "; from django.apps import apps; print(list(apps.get_app_config('pg_outbox').get_models()))"
    assert manage("shell", "-v", "0", "-c", program, OUTBOX_APPS="pg_outbox") == "[]\n[]\n"


def test_the_page_needs_no_migration_and_no_table():
    assert "No changes detected" in manage("makemigrations", "--check")
    manage("migrate", "--run-syncdb")
    assert [name for name in connection.introspection.table_names() if "outbox" in name] == []


@pytest.mark.parametrize("options", [[], ["--all"]])
def test_a_dump_has_no_messages(billing, options):
    billing.failing("1")
    models = {row["model"] for row in json.loads(manage("dumpdata", *options))}
    assert "auth.permission" in models and "pg_outbox_admin.message" not in models


def test_the_test_runner_works_on_a_database_without_outbox():
    manage("test", "--noinput", "with_database")


class ToReplica:
    def db_for_read(self, model, **hints):
        return "replica"

    def db_for_write(self, model, **hints):
        return "default"


def test_a_router_does_not_send_the_page_to_a_replica(billing, staff):
    billing.parked("1")
    with override_settings(DATABASE_ROUTERS=[ToReplica()]), CaptureQueriesContext(connections["replica"]) as replica:
        assert staff.act("retry", "1 placed") == ["Retried 1 message."]
        assert replica.captured_queries
        assert not [query for query in replica.captured_queries if "outbox." in query["sql"]]


def test_each_database_has_its_own_list(billing, new_queue, staff):
    other = new_queue("billing", database=os.environ["OTHER_DATABASE"])
    billing.parked("1")
    other.parked("2")
    with override_settings(OUTBOX_ADMIN_DATABASES=["default", "other"]):
        assert "?database=other" in staff.client.get(LIST).text
        assert (list(staff.messages()), list(staff.messages("?database=other"))) == (["1 placed"], ["2 placed"])
        assert f'formaction="{LIST}?database=other"' in staff.details("2 placed", "?database=other")
        assert staff.act("retry", "2 placed", query="?database=other") == ["Retried 1 message."]
        assert staff.client.get(f"{LIST}?database=on_call").status_code == 404
    assert (billing.handle_all(), other.handle_all()) == ([], ["2 placed"])
    assert staff.history() == [("order 2 placed", "Retried.")]


@pytest.mark.parametrize("aliases", ["default", [], ["nowhere"]])
def test_a_wrong_setting_is_named(staff, aliases):
    with override_settings(OUTBOX_ADMIN_DATABASES=aliases), pytest.raises(ImproperlyConfigured, match="OUTBOX_ADMIN"):
        staff.client.get(LIST)


def test_a_discard_works_in_a_project_whose_transactions_are_serializable(billing, staff):
    billing.failing("1")
    with override_settings(OUTBOX_ADMIN_DATABASES=["serializable"]):
        assert staff.act("discard", "1 placed") == ["Discarded 1 message."]


def test_the_page_works_inside_the_transaction_of_a_request(billing, staff):
    billing.failing("1")
    with transaction.atomic(), connection.cursor() as cursor:
        assert staff.act("retry", "1 placed") == ["Retried 1 message."]
        cursor.execute("SHOW enable_seqscan")
        assert cursor.fetchone() == ("on",)
    assert billing.handle_all() == ["1 placed"]
