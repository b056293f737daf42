"""`python -m tests.soak.traffic SERVICE DIRECTORY` loads a cluster until it is killed.

The state stays bounded. Each client lives for a few seconds, and then prints how many rounds of
calls it has completed. An error other than an outage ends the program.
"""

import asyncio
import random
import sys
import time
from contextlib import aclosing, closing, suppress

from replog.errors import DeadlineExceeded, LeaseLost, OutcomeUnknown, Unavailable
from replog.events import EventLog
from replog.kv import KeyValueClient, KeyValueLock, end_of
from replog.server.local import LocalCluster
from replog.sqlite import dbapi
from tests.soak import shop

KEYS = 1000
_CLIENTS = 4
_CLIENT_SECONDS = 5
_OUTAGES = (DeadlineExceeded, LeaseLost, OutcomeUnknown, Unavailable)


def _keys(count=32):
    return random.sample(range(KEYS), count)


def _value():
    return random.randbytes(500)


async def _use_store(client):
    store = KeyValueClient(client)
    lease = await store.grant(2)  # it is left to expire
    revision = await store.put(b"worker/%d" % random.randrange(KEYS), b"", lease=lease)
    await asyncio.gather(*(store.put(b"key/%d" % key, _value()) for key in _keys()))
    await asyncio.gather(*(store.get(b"key/%d" % key) for key in _keys()))
    async with aclosing(store.watch(b"key/", end_of(b"key/"), since=revision)) as changes:
        await anext(changes)
    async with KeyValueLock(store, b"lock/%d" % random.randrange(KEYS), ttl=5):
        pass


async def _use_log(client):
    log = EventLog(client)
    await asyncio.gather(*(log.append(f"clicks-{key}", _value()) for key in _keys()))
    await log.append(f"job-{random.randrange(KEYS)}", _value())
    async with log.consumer("workers", prefix="job-", shared=True, ttl=5, idle_timeout=0.05) as consumer:
        async for record in consumer:
            await consumer.commit(record, append=[("done", b"")])
    async with aclosing(log.read(f"clicks-{random.randrange(KEYS)}")) as records:
        await anext(records, None)


async def _use_objects(client):
    notes, jobs = shop.objects()
    await asyncio.gather(*(client.call(notes.write, key, _value()) for key in _keys()))
    await asyncio.gather(*(client.read(notes.read, key) for key in _keys()))
    if await client.read(jobs.qsize) < KEYS:
        await client.call(jobs.put, _value())
    async with client.lock(f"lock-{random.randrange(KEYS)}", ttl=5), client.job(jobs, ttl=5):
        pass


async def _async_client(cluster, use):
    rounds = 0
    async with cluster.client() as client:
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLIENT_SECONDS):  # it cancels whichever call is in flight
                while True:
                    with suppress(*_OUTAGES):
                        await use(client)
                        rounds += 1
    return rounds


def _sql_client(cluster):
    rounds, end = 0, time.monotonic() + _CLIENT_SECONDS
    with closing(dbapi.connect(",".join(cluster.addresses), tls=cluster.certificate_files)) as db:
        while time.monotonic() < end:
            with suppress(dbapi.OperationalError), db:
                db.executemany("REPLACE INTO notes VALUES (?, ?)", [(key, _value()) for key in _keys()])
            with suppress(dbapi.OperationalError):
                for key in _keys(8):  # the text differs, as that of an ORM's statements does
                    db.execute(f"SELECT text FROM notes WHERE id = {key}").fetchall()
                db.execute("SELECT * FROM notes").fetchone()  # the cursor is abandoned
                rounds += 1
    return rounds


async def prepare(service, cluster):
    """Bound the history that the service keeps."""
    async with cluster.client() as client:
        if service == "kv":
            await KeyValueClient(client).keep_history(size_bytes=4 << 20)
        elif service == "events":
            await EventLog(client).set_retention(max_bytes=8 << 20)
    if service == "sql":
        await asyncio.to_thread(_create_table, cluster)


def _create_table(cluster):
    with closing(dbapi.connect(",".join(cluster.addresses), tls=cluster.certificate_files)) as db, db:
        db.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, text)")


async def _keep_connecting(service, cluster):
    uses = {"kv": _use_store, "events": _use_log, "objects": _use_objects}
    while True:
        client = asyncio.to_thread(_sql_client, cluster) if service == "sql" else _async_client(cluster, uses[service])
        print(await client, flush=True)


async def _main(service, directory):
    cluster = LocalCluster.open(directory)
    await asyncio.gather(*(_keep_connecting(service, cluster) for _ in range(_CLIENTS)))


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
