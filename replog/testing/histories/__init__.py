"""A linearizability checker: could a single copy have given the responses in a history?

`check` checks a list of `Operation`, and `check_store` a history with transactions, leases and
watches. `parse` reads a history file, including the formats of Jepsen and Porcupine.
"""

from replog.testing.histories.formats import parse
from replog.testing.histories.history import CheckResult, HistoryMalformed, KeyResult, Operation, Verdict
from replog.testing.histories.linearizability import check
from replog.testing.histories.store_model import check_store

__all__ = ["CheckResult", "HistoryMalformed", "KeyResult", "Operation", "Verdict", "check", "check_store", "parse"]
