"""The application's tests. The fixture `replog_cluster` comes with replog."""

import time
from collections.abc import Callable, Iterator

import pytest
import shop
import web
from fastapi.testclient import TestClient

from replog.testing import Cluster


@pytest.fixture
def cluster(replog_cluster: Callable[..., Cluster]) -> Cluster:
    return replog_cluster(shop.objects)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    texts: list[str] = []

    async def send(text: str) -> None:
        texts.append(text)

    monkeypatch.setattr(web, "send", send)
    return texts


@pytest.fixture
def http(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    monkeypatch.setattr(web, "connect", cluster.client)
    with TestClient(web.app) as client:  # the block runs the lifespan
        client.put("/prices/tea?cents=350")
        yield client


def eventually(condition: Callable[[], object]) -> None:
    """The application's loops run in the background, so their effects take a moment."""
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_a_repeated_order_is_placed_once(cluster: Cluster, http: TestClient) -> None:
    key = {"Idempotency-Key": "basket-1"}
    assert http.post("/orders/tea", headers=key).json() == {"order": 1}

    cluster.kill(cluster.leader())

    assert http.post("/orders/tea", headers=key).json() == {"order": 1}
    assert http.post("/orders/rice", headers=key).status_code == 422
    assert http.post("/orders/rice").status_code == 404
    assert http.get("/orders/1").json() == {"item": "tea"}
    assert http.get("/orders/2").status_code == 404


def test_the_cache_follows_the_prices(cluster: Cluster, http: TestClient) -> None:
    cluster.call(web.prices.put, "rice", 200)

    eventually(lambda: http.get("/prices").json() == {"tea": 350, "rice": 200})


def test_a_customer_is_asked_after_a_day(cluster: Cluster, sent: list[str], http: TestClient) -> None:
    http.post("/orders/tea")
    eventually(lambda: cluster.read(web.mails.qsize) == 1)
    assert sent == ["Thank you for order 1"]

    cluster.skip(24 * 3600)

    eventually(lambda: "How was order 1?" in sent)


def test_the_scheduler_reports_the_sales(cluster: Cluster, sent: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.call(web.prices.put, "tea", 350)
    cluster.call(web.shop.order, "tea")
    monkeypatch.setattr(web, "connect", cluster.client)
    monkeypatch.setattr(web, "REPORT_SECONDS", 0.01)

    with TestClient(web.app):
        eventually(lambda: "Sales: 350 cents" in sent)


def test_a_bug_is_logged(http: TestClient, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.delattr(web, "shop")

    with pytest.raises(NameError):
        http.get("/orders/1")

    assert "GET '/orders/1' has failed" in caplog.text
