"""The project's tables, a queue in each test, and a user of the admin."""

import os
from uuid import uuid4

import django
import pytest
from django.core.management import call_command
from django.test.utils import setup_test_environment
from queues import Queue

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
setup_test_environment()


@pytest.fixture(scope="session", autouse=True)
def tables():
    call_command("migrate", verbosity=0)


@pytest.fixture
def new_queue():
    queues = []

    def create(name, **options):
        queues.append(Queue(name, **options))
        return queues[-1]

    yield create
    for queue in queues:
        queue.drop()


@pytest.fixture
def billing(new_queue):
    return new_queue("billing")


@pytest.fixture
def new_staff():
    from staff import Staff

    return lambda *permissions: Staff(uuid4().hex[:8], permissions)


@pytest.fixture
def staff(new_staff):
    return new_staff("view", "retry", "park", "discard")
