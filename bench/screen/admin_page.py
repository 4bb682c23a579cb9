"""Prints the median milliseconds of the first page of Django's admin.

It uses the project of the page's tests. The argument is the number of rows
that the page must have found.
"""
import statistics
import sys
import time
from importlib import import_module

PAGE = "/admin/pg_outbox_admin/message/"
REQUESTS = 9


def main(rows: int) -> None:
    import_module("django").setup()
    management = import_module("django.core.management")
    management.call_command("migrate", verbosity=0)
    import_module("django.test.utils").setup_test_environment()
    users = import_module("django.contrib.auth").get_user_model().objects
    user, _ = users.get_or_create(
        username="bench", is_staff=True, is_superuser=True)
    client = import_module("django.test").Client()
    client.force_login(user)
    times = []
    for _ in range(REQUESTS):
        began = time.perf_counter()
        response = client.get(PAGE)
        times.append(time.perf_counter() - began)
        if response.context["cl"].result_count != rows:
            sys.exit(f"the page has not found {rows} messages")
    print(f"{statistics.median(times) * 1000:.2f}")


main(int(sys.argv[1]))
