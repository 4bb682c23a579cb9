"""The command pg-outbox, and Django's command outbox_worker, each as a process of its own."""

import os
import signal
import socket
import subprocess
import sys
import time
from http.client import HTTPConnection
from uuid import uuid4

import psycopg
import pytest

HANDLERS = """
import os, sys
import psycopg
from pg_outbox.psycopg import Queue

billing = Queue(os.environ["QUEUE"], psycopg.connect)
empty = Queue(os.environ["QUEUE"], psycopg.connect)

@billing.on("placed")
def bill(event, connection):
    print("began", event.aggregate_id, flush=True)
    sys.stdin.readline()
"""
SETTINGS = """
import os

INSTALLED_APPS = ["pg_outbox", "shop", "mail"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
"""
SHOP = """
import os
from pg_outbox.django import Queue

billing = Queue(os.environ["QUEUE"])
billing.on("placed")(lambda event: print("shop", event.aggregate_id))
"""
MAIL = """
from shop.outbox_handlers import billing

billing.on("paid")(lambda event: print("mail", event.aggregate_id))
"""
CHILDREN = """
import multiprocessing, signal, time
from concurrent.futures import ThreadPoolExecutor
from handlers import empty as billing

def end_a_child():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[60])
    child.start()
    child.terminate()
    child.join()
    return child.exitcode

@billing.on("placed")
def bill(event, connection):
    in_executor = ThreadPoolExecutor().submit(end_a_child).result()
    print(end_a_child(), in_executor, len(signal.pthread_sigmask(signal.SIG_BLOCK, [])), flush=True)
"""
PG_OUTBOX = ("-m", "pg_outbox")
MANAGE = ("-m", "django", "outbox_worker", "--settings=settings", "--until-idle")


class Project:
    """A folder with handlers, and a queue of its own."""

    def __init__(self, folder, connection):
        self.folder, self.connection, self.queue = folder, connection, f"q{uuid4().hex}"
        connection.execute("SELECT outbox.subscribe_queue('OUTBOX', %s)", [self.queue])
        files = {"handlers": HANDLERS, "settings": SETTINGS, "shop/outbox_handlers": SHOP, "mail/outbox_handlers": MAIL}
        for name, text in files.items():
            self.write(name, text)

    def write(self, module, text):
        path = self.folder / f"{module}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)

    def put(self, aggregate_id, event_type="placed"):
        query = "SELECT outbox.put_message(%s, 'order', %s, %s, '{}')"
        self.connection.execute(query, [self.queue, aggregate_id, event_type])

    def attempts(self):
        query = "SELECT attempts FROM outbox.queued_message m JOIN outbox.queue q ON q.id = m.queue WHERE q.name = %s"
        return [attempts for (attempts,) in self.connection.execute(query, [self.queue])]

    def start(self, *arguments, **variables):
        environment = os.environ | {"QUEUE": self.queue} | variables
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=environment, text=True, **pipes)

    def run(self, *arguments, **variables):
        process = self.start(*arguments, **variables)
        output, _ = process.communicate()
        return process.returncode, output


@pytest.fixture
def project(tmp_path):
    with psycopg.connect(autocommit=True) as connection:
        project = Project(tmp_path, connection)
        yield project
        connection.execute("SELECT outbox.unsubscribe('OUTBOX', %s, forget => true)", [project.queue])


def test_until_idle_handles_all_that_is_due(project):
    for _ in range(3):
        project.put("1")
    assert project.run(*PG_OUTBOX, "handlers:billing", "--until-idle") == (0, "began 1\n" * 3)
    assert project.attempts() == []


def test_sigterm_finishes_the_running_handler(project):
    project.put("1")
    with project.start(*PG_OUTBOX, "handlers:billing", "--grace=600") as process:
        assert "has started" in process.stdout.readline()
        assert process.stdout.readline() == "began 1\n"
        process.send_signal(signal.SIGTERM)
        (line,) = process.communicate()[0].splitlines()
        assert "has stopped" in line
    assert (process.returncode, project.attempts()) == (0, [])


def test_a_handler_that_outlasts_the_grace_loses_no_attempt(project):
    project.put("1")
    with project.start(*PG_OUTBOX, "handlers:billing", "--grace=0") as process:
        assert "began 1\n" in process.stdout
        process.send_signal(signal.SIGTERM)
        process.wait()
    assert (process.returncode, project.attempts()) == (0, [0])


def test_a_signal_for_a_forked_child_ends_only_that_child(project):
    project.write("children", CHILDREN)
    for _ in range(3):
        project.put("1")
    result = project.run(*PG_OUTBOX, "children:billing", "--until-idle", PYTHONWARNINGS="ignore::DeprecationWarning")
    assert result == (0, f"-{signal.SIGTERM} -{signal.SIGTERM} 0\n" * 3)


def test_the_command_exits_once_too_many_threads_hang(project):
    project.write("few", "from pg_outbox._worker import loop\nloop._MAX_HANGING = 1\nfrom handlers import billing")
    project.put("1")
    with project.start(*PG_OUTBOX, "few:billing", "--timeout=0.1", "--concurrency=1") as process:
        assert "go on after their end" in process.stdout.read()
    assert process.returncode == 1


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("handlers", "such as shop.handlers:billing"),
        ("shpo.handlers:billing", 'no module "shpo.handlers"'),
        ("handlers:biling", "billing, empty"),
        ("handlers:empty", "has no handler"),
    ],
)
def test_a_wrong_path_gets_one_line(project, path, words):
    code, output = project.run(*PG_OUTBOX, path)
    assert (code, output.count("\n")) == (1, 1)
    assert words in output


def test_a_missing_queue_gets_advice(project):
    code, output = project.run(*PG_OUTBOX, "handlers:billing", "--until-idle", QUEUE="missing")
    assert (code, output.count("\n")) == (1, 1)
    assert "subscribe_queue()" in output


def test_a_worker_without_a_grant_logs_advice_and_goes_on(project):
    role = f"r{uuid4().hex}"
    project.connection.execute(f"CREATE ROLE {role} LOGIN")
    project.put("1")
    with project.start(*PG_OUTBOX, "handlers:billing", PGUSER=role) as process:
        assert "has started" in process.stdout.readline()
        assert f"grant_consumer('{role}')" in process.stdout.readline()
        project.connection.execute("SELECT outbox.grant_consumer(%s)", [role])
        project.connection.execute("SELECT outbox.subscribe_queue('OUTBOX', %s, %s)", [project.queue, role])
        assert "began 1\n" in process.stdout
        process.terminate()


def test_a_worker_under_gevent_is_refused(project):
    pytest.importorskip("gevent")
    code, output = project.run("-m", "gevent.monkey", "--module", "pg_outbox", "handlers:billing", "--until-idle")
    assert (code, output.count("without gevent")) == (1, 1)


def test_an_old_psycopg_is_refused(project):
    project.write("old_psycopg", "import psycopg\ndel psycopg.capabilities\nfrom handlers import billing")
    project.put("1")
    code, output = project.run(*PG_OUTBOX, "old_psycopg:billing", "--until-idle")
    assert (code, "psycopg 3.2.4" in output, project.attempts()) == (1, True, [0])


def test_django_finds_the_handlers_of_each_application(project):
    project.put("1")
    project.put("1", "paid")
    assert project.run(*MANAGE) == (0, "shop 1\nmail 1\n")


def test_django_refuses_an_unknown_queue_and_one_that_is_defined_twice(project):
    code, output = project.run(*MANAGE, "biling")
    assert (code, project.queue in output) == (1, True)
    project.write("mail/outbox_handlers", SHOP)
    code, output = project.run(*MANAGE)
    assert (code, "twice" in output) == (1, True)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def status_of(port, path):
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


@pytest.mark.parametrize("command", [(*PG_OUTBOX, "handlers:billing"), MANAGE[:-1]])
def test_the_probes_tell_a_living_worker_from_a_ready_one(project, command):
    role, port = f"r{uuid4().hex}", free_port()
    project.connection.execute(f"CREATE ROLE {role} LOGIN")
    with project.start(*command, f"--probe-address=127.0.0.1:{port}", PGUSER=role) as process:
        try:
            assert any(f"grant_consumer('{role}')" in line for line in process.stdout)
            with socket.create_connection(("127.0.0.1", port)) as silent:
                silent.sendall(b"GET /liv")
                assert [status_of(port, path) for path in ("/livez", "/readyz", "/")] == [200, 503, 404]
                assert status_of(port, "/readyz?verbose") == 503
            project.connection.execute("SELECT outbox.grant_consumer(%s)", [role])
            project.connection.execute("SELECT outbox.subscribe_queue('OUTBOX', %s, %s)", [project.queue, role])
            deadline = time.monotonic() + 60
            while status_of(port, "/readyz") != 200:
                assert time.monotonic() < deadline
                time.sleep(0.05)
        finally:
            process.terminate()
    assert process.returncode == 0


def test_a_worker_whose_handlers_are_all_busy_is_alive_and_ready(project):
    port = free_port()
    project.put("1")
    with project.start(*PG_OUTBOX, "handlers:billing", "--concurrency=1", f"--probe-address=127.0.0.1:{port}") as busy:
        assert "began 1\n" in busy.stdout
        statuses = [status_of(port, "/livez"), status_of(port, "/readyz")]
        busy.terminate()
        busy.communicate()
    assert statuses == [200, 200]


def test_the_probes_drop_bad_requests_without_a_complaint(project):
    port = free_port()
    address = "127.0.0.1", port
    with project.start(*PG_OUTBOX, "handlers:billing", f"--probe-address=127.0.0.1:{port}") as process:
        try:
            assert "has started" in process.stdout.readline()
            socket.create_connection(address).close()
            for request in b"GET /" + b"x" * 9000, b"GET /liv":
                with socket.create_connection(address, timeout=60) as client:
                    client.sendall(request)
                    assert client.recv(1) == b""
            with socket.create_connection(address):
                assert status_of(port, "/livez") == 200
                process.terminate()
                output = process.stdout.read()
        finally:
            process.kill()
    assert (output.count("\n"), "has stopped" in output) == (1, True), output


def test_a_probe_address_that_cannot_be_used_gets_one_line_and_consumes_nothing(project):
    project.put("1")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for address in "8080", "127.0.0.1:http", f"127.0.0.1:{taken.getsockname()[1]}":
            code, output = project.run(*PG_OUTBOX, "handlers:billing", "--probe-address", address)
            assert (code, output.count("\n"), address in output) == (1, 1, True)
    assert project.attempts() == [0]
