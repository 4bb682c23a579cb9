"""bare.py QUEUE SLOTS: the least that a worker with a new thread for each attempt must do. It runs until it is killed.

It sends the statements of clients/library-authors.md, and has no guard, timeout, retry or hook.
"""

import random
import sys
import threading
from dataclasses import dataclass
from queue import Queue

import psycopg

AHEAD = 100

name, slots = sys.argv[1], int(sys.argv[2])


@dataclass
class Message:
    id: str
    total: int


received: Queue[Message] = Queue()
is_low = threading.Event()


def send(db: psycopg.Connection, statements: str) -> None:
    answer = db.pgconn.exec_(statements.encode())
    if answer.error_message:
        raise RuntimeError(answer.error_message)


def begin_next(db: psycopg.Connection, commit: str) -> None:
    if commit and received.empty():
        send(db, commit)
        commit = ""
    message = received.get()
    if received.qsize() == AHEAD // 2:
        is_low.set()
    key = random.getrandbits(63)
    send(db, f"{commit} BEGIN; SELECT outbox.begin_attempt('{name}', '{{{message.id}}}', {key})")
    threading.Thread(target=handle, args=(db, message)).start()


def handle(db: psycopg.Connection, message: Message) -> None:
    db.execute("SELECT add_revenue('bench', %s::integer)", [message.total])
    begin_next(db, "CLOSE outbox_seal; COMMIT;")


for _ in range(slots):
    threading.Thread(target=begin_next, args=(psycopg.connect(autocommit=True), "")).start()

with psycopg.connect(autocommit=True) as control:
    while True:
        is_low.clear()
        rows = control.execute("SELECT event_id::text, payload FROM outbox.receive(%s, %s, '10 s')", [name, AHEAD])
        for event_id, payload in rows:
            received.put(Message(event_id, payload["total"]))
        is_low.wait(0.2 if received.qsize() > AHEAD // 2 else 0.005)
