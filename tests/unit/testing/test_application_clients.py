"""A test cluster serves clients on other event loops and threads, and skips idle time."""

import asyncio
import socket
import subprocess
import sys
from datetime import datetime, timedelta

import pytest

import replog
from replog.kv import KeyValueStore
from replog.objects import Counter
from tests import ROOT

pytestmark = pytest.mark.slow
VISITS = Counter()


@pytest.fixture(autouse=True)
def no_network(monkeypatch):
    used = []
    for owner, name in ((socket, "getaddrinfo"), (socket.socket, "connect"), (socket.socket, "connect_ex")):
        monkeypatch.setattr(owner, name, lambda *arguments, **_: used.append(arguments) or 1 / 0)
    yield
    assert used == []


def test_an_asyncio_client_works_on_a_real_loop_through_a_failover(replog_cluster):
    cluster = replog_cluster(Counter)

    async def main():
        async with cluster.client() as client, client.lock("a", ttl=60):
            await client.call(VISITS.inc)
            leader = (await client.status())["leader"]
            await asyncio.to_thread(cluster.kill, leader)
            return await client.call(VISITS.inc)

    assert asyncio.run(main()) == cluster.read(VISITS.get) == 2


def test_a_blocking_client_serves_any_service_and_closes_with_its_cluster():
    with replog.testing.cluster(KeyValueStore, size=1) as cluster:
        store = replog.blocking.KeyValueClient(client := cluster.blocking_client())
        store.put(b"a", b"1")
        assert store.get(b"a").value == b"1"

    with pytest.raises(replog.errors.ClientClosed):
        client.read_barrier()


def test_a_client_that_outlives_its_cluster_fails_without_the_network():
    with replog.testing.cluster(Counter, size=1) as cluster:
        client = cluster.client(timeout=0.2)

    async def main():
        async with client:
            await client.read(VISITS.get)

    with pytest.raises(replog.Unavailable, match="the test cluster has stopped"):
        asyncio.run(main())


def test_a_purely_virtual_client_refuses_a_real_loop(replog_cluster):
    client = replog_cluster(Counter, size=1).virtual.client()

    for call in (lambda: client.read(VISITS.get), client.status):
        with pytest.raises(RuntimeError, match="works only in virtual time"):
            asyncio.run(call())


class Alarm(replog.Replicated):
    def __init__(self) -> None:
        self.rang: list[datetime] = []
        self.next = 3_600_000

    def advance(self, time: int) -> None:
        if time >= self.next:
            self.rang.append(replog.now())
            self.next += 3_600_000

    def wakes_at(self) -> int | None:
        return self.next

    @replog.query
    def times(self) -> list[datetime]:
        return self.rang


def test_a_day_is_skipped_in_few_steps_and_each_timer_fires_at_its_time(replog_cluster):
    cluster = replog_cluster(Alarm)
    loop, date = cluster.virtual._loop, replog.now()
    began = loop.time()

    cluster.skip(24 * 3600)

    times = cluster.read(Alarm().times)
    assert [round((each - times[0]) / timedelta(minutes=1)) for each in times] == list(range(0, 24 * 60, 60))
    assert abs(replog.now() - date - timedelta(days=1)) < timedelta(seconds=1)
    assert loop.time() - began < 6


FLASK = """
from flask import Flask
import replog

def test_flask(replog_cluster):
    cluster, app = replog_cluster(replog.objects.Counter), Flask(__name__)
    client = cluster.blocking_client()
    app.post("/")(lambda: str(client.call(replog.objects.Counter().inc)))
    assert [app.test_client().post("/").text for _ in range(2)] == ["1", "2"]
"""
DJANGO = """
import django, django.test, replog
from django.conf import settings
from django.http import HttpResponse
from django.urls import path

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test")
django.setup()
urlpatterns = [path("", lambda request: HttpResponse(str(settings.CLIENT.call(replog.objects.Counter().inc))))]

def test_django(replog_cluster):
    with django.test.override_settings(CLIENT=replog_cluster(replog.objects.Counter).blocking_client()):
        assert [django.test.Client().post("/").content for _ in range(2)] == [b"1", b"2"]
"""


@pytest.mark.long
def test_the_test_clients_of_the_frameworks_work(tmp_path):
    (tmp_path / "test_flask_app.py").write_text(FLASK)
    (tmp_path / "test_django_app.py").write_text(DJANGO)

    for directory, count in ((tmp_path, 2), (ROOT / "examples/shop", 5)):
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:asyncio"]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=250)
        assert f"{count} passed" in done.stdout, done.stdout + done.stderr
        assert done.returncode == 0
