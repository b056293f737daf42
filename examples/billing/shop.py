"""The parts of a shop that invoices each order exactly once. Any of them may be killed at any time.

    replog up events
    python shop.py order 100    # places orders in the shop's own database, shop.db
    python shop.py relay        # publishes them to the event log
    python shop.py bill         # appends an invoice for each; run several
    python shop.py project      # keeps each customer's total in totals.db
    replog events redeliver billing    # after an outage, gives the dead letters to `bill` again

`demo.py` runs them all, through failures. The nodes' addresses are in REPLOG_ENDPOINTS.
"""

import json
import os
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from replog.blocking import Consumer, EventLog, ReplogClient
from replog.errors import LeaseLost, OutcomeUnknown, TryLater
from replog.events import NewRecord, Record

OUTBOX = "outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, customer TEXT, body TEXT)"
CUSTOMERS = 10
POISONED = 13
THREADS = 4


def database(path: str, table: str) -> sqlite3.Connection:
    db = sqlite3.connect(path, timeout=60)
    db.execute(f"CREATE TABLE IF NOT EXISTS {table}")
    return db


def order(count: int) -> None:
    """A real shop would write the outbox's row in the transaction that stores the order."""
    db = database("shop.db", OUTBOX)
    for number in range(1, count + 1):
        customer = f"customer{number % CUSTOMERS}"
        body = {"order": number, "email": f"{customer}@example.com", "cents": None if number == POISONED else 500}
        with db:
            db.execute("INSERT INTO outbox (customer, body) VALUES (?, ?)", (customer, json.dumps(body)))
        time.sleep(0.05)


def relay(log: EventLog) -> None:
    """A crash before the deletion repeats the rows. Their ids keep them from being stored twice."""
    db = database("shop.db", OUTBOX)
    while True:
        rows = db.execute("SELECT id, customer, body FROM outbox ORDER BY id LIMIT 100").fetchall()
        with suppress(OutcomeUnknown, TryLater), db:
            if rows:
                log.append_batch(NewRecord(f"order-{name}", body.encode(), id=str(row)) for row, name, body in rows)
                db.execute("DELETE FROM outbox WHERE id <= ?", (rows[-1][0],))
        time.sleep(0.1)


def tax_for(cents: int) -> int:
    """Stands for a call to another service, which is down while the file `outage` exists."""
    time.sleep(0.05)
    if os.path.exists("outage"):
        raise ConnectionError("the tax service is down")
    return cents // 5


def invoice(consumer: Consumer, record: Record) -> None:
    try:
        with consumer.working_on(record):  # after an exception, the order comes again with backoff
            placed = json.loads(record.data)
            body = json.dumps(placed | {"tax": tax_for(placed["cents"])})
            consumer.commit(record, append=[(record.stream.replace("order-", "invoice-"), body.encode())])
    except LeaseLost:
        pass  # another worker has taken the order
    except (ConnectionError, ValueError, TypeError) as error:
        print(f"attempt {consumer.attempt(record)} at position {record.position} failed: {error}", flush=True)


def bill(log: EventLog) -> None:
    """With three attempts, a short outage leaves dead letters. The default lasts for hours."""
    with (
        log.consumer("billing", prefix="order-", shared=True, ttl=3, max_attempts=3, max_in_flight=THREADS) as consumer,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        for record in consumer:
            pool.submit(invoice, consumer, record)


def project(log: EventLog) -> None:
    """The cursor is stored in the same transaction as the total, so each order counts once."""
    db = database("totals.db", "totals (stream TEXT PRIMARY KEY, cents INTEGER, position INTEGER, cursor TEXT)")
    _, cursor = db.execute("SELECT max(position), cursor FROM totals").fetchone()
    for record in log.subscribe(prefix="order-", after=cursor):
        with db:
            db.execute(
                """INSERT INTO totals VALUES (?, ?, ?, ?) ON CONFLICT (stream)
                DO UPDATE SET cents = cents + excluded.cents, position = excluded.position, cursor = excluded.cursor""",
                (record.stream, json.loads(record.data)["cents"] or 0, record.position, record.cursor),
            )


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["order", count]:
            order(int(count))
        case ["relay" | "bill" | "project" as part]:
            with ReplogClient(os.environ.get("REPLOG_ENDPOINTS", "127.0.0.1:7000").split(",")) as client:
                {"relay": relay, "bill": bill, "project": project}[part](EventLog(client))
        case _:
            sys.exit(__doc__)
