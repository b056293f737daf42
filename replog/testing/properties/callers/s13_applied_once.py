"""S13: each command of a client is applied at most once, also over a snapshot and a restart.

A client that sends it again gets the first result.
"""

from __future__ import annotations

from replog.replica.effects import Result
from replog.testing.properties.base import Property
from replog.types import CommandError, Index, NodeId, Refusal


class AppliedOnce(Property):
    name = "S13"
    title = "a command is applied at most once, and its reply is always the same"
    source = "paper 8; thesis 6.3"

    def on_command(self, node: NodeId, index: Index, number: int, result: Result) -> None:
        first = self.ledger.operation_index.setdefault(number, index)
        if first != index:
            self.broken(f"{node} applies operation {number} at {index}; it was applied at {first}")
        self.ledger.operation_result.setdefault(number, _comparable(result))

    def on_reply(self, number: int, result: Result) -> None:
        if isinstance(result, Refusal):
            self.broken(f"a client is waiting for operation {number}, but gets no result: {result.message}")
        first = self.ledger.operation_result.get(number)
        if first != _comparable(result):
            self.broken(f"the reply to operation {number} is {result!r}; applying it gave {first!r}")


def _comparable(result: Result) -> bytes | tuple[str, str]:
    return (result.kind, result.message) if isinstance(result, CommandError) else result
