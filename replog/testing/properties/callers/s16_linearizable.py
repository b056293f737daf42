"""S16: the history of all clients is linearizable, by a search for each key and by the indexes."""

from __future__ import annotations

from replog.testing.histories.history import Operation
from replog.testing.histories.index_check import check_indexes
from replog.testing.histories.linearizability import check
from replog.testing.histories.models import Model
from replog.testing.histories.verdict import Verdict
from replog.testing.properties.base import Property
from replog.testing.properties.ledger import Ledger


class Linearizable(Property):
    name = "S16"
    title = "the history is linearizable"
    source = "paper 8; Herlihy and Wing 1990"

    def __init__(self, ledger: Ledger, model: Model | None = None) -> None:
        super().__init__(ledger)
        self.model = model

    def at_end(self, history: list[Operation]) -> None:
        findings = check_indexes(history)
        if findings:
            self.broken(str(findings[0]))
        if self.model is None or not any(operation.outcome == "ok" for operation in history):
            return  # without answers nothing was promised; whether there must be some is L1
        result = check(history, self.model)
        if result.verdict is Verdict.NOT_LINEARIZABLE:
            self.broken(result.failed[0].explain())
        if result.verdict is Verdict.UNDECIDED:
            self.broken(f"key {result.failed[0].key!r}: the search budget is exhausted; undecided counts as a failure")
