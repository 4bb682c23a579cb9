"""Runs the work of examples/python/handler.py with the mistake that the
message's aggregate id names."""
import sys
import threading
from contextlib import suppress

import psycopg

late_writes = []


def run(tx, message, handle):
    name = message.aggregate_id
    if name.isdecimal():
        handle(name)
    else:
        getattr(Careless(tx, message.attempt, lambda: handle("0")), name)()


class Careless:
    def __init__(self, tx, attempt, work):
        self.tx, self.attempt, self.works = tx, attempt, work

    def swallows(self):
        with suppress(Exception):
            self.tx.execute("SELECT 1 / 0")

    def commits_by_sql(self):
        self.works()
        self.tx.execute("COMMIT")
        raise ValueError("a planned failure")

    def repeats_commit(self):
        for _ in range(2):
            with suppress(Exception):
                self.commits_by_sql()

    def rolls_back(self):
        self.works()
        raise psycopg.Rollback()

    def rolls_back_by_sql(self):
        self.tx.execute("ROLLBACK")
        self.works()

    def panics(self):
        sys.exit("a planned panic")

    def fails_with_nul(self):
        raise ValueError("before\0after")

    def fails_with_half_a_character(self):
        raise ValueError("before\ud83dafter")

    def hangs_in_sql(self):
        if self.attempt == 1:
            self.tx.execute("SELECT pg_sleep(3600)")
        self.works()

    def hangs(self):
        if self.attempt == 1:
            print("hanging", flush=True)
            threading.Event().wait()
        self.works()

    def works_in_thread(self):
        thread = threading.Thread(target=self.works)
        thread.start()
        thread.join()

    def leaves_thread(self):
        gate = threading.Event()

        def write_late():
            gate.wait()
            with suppress(Exception):
                self.works()

        thread = threading.Thread(target=write_late, daemon=True)
        thread.start()
        late_writes.append((gate, thread))
        raise ValueError("a planned failure")

    def wakes_threads(self):
        while late_writes:
            gate, thread = late_writes.pop()
            gate.set()
            thread.join()
        self.works()
