"""The shortcuts of frequent statements change no result."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from replog.sqlite.service import jobs
from tests.integration.sql.conftest import AMPLE_SECONDS, column, states, wait_until


@pytest.mark.parametrize(("ending", "seen"), [("COMMIT", [1]), ("ROLLBACK", [])])
def test_a_waiting_statement_runs_when_the_lock_is_free_without_another_poll(
    ending, seen, node, auto, connect, monkeypatch
):
    monkeypatch.setattr(jobs, "_HOLD_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr("replog.sqlite.service.handover._ANNOUNCED_SECONDS", AMPLE_SECONDS)
    auto.executescript("BEGIN; INSERT INTO t (v) VALUES (1)")
    waiter = connect(isolation_level="IMMEDIATE")
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        rows = pool.submit(column, waiter)
        wait_until(lambda: "waiting" in states(node))
        patch.setattr(waiter._channel, "_query", None)
        auto.execute(ending)
        assert rows.result() == seen


def test_transactions_after_a_schema_change_soon_stop_compiling_their_statements(auto, monkeypatch):
    compiled = []
    monkeypatch.setattr("replog.sqlite.engine.Engine._objection", lambda *_: compiled.append(1) or "")

    def compiles():
        compiled.clear()
        auto.executescript("BEGIN; INSERT INTO other VALUES (1); COMMIT")
        return bool(compiled)

    assert not all(compiles() for _ in range(300))
