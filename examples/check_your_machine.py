"""Check that a state machine is deterministic, and see how a violation is reported.

Usage: python examples/check_your_machine.py
"""

from __future__ import annotations

import json
from typing import BinaryIO

from replog import BytesSnapshot, Entry, StateMachine
from replog.testing import StateMachineFault, check_state_machine


class Tickets(StateMachine):
    """Sells a hundred tickets: `sell NAME` takes one, and `return NAME` gives it back.

    A command returns the names of all holders. A query returns the number of tickets left.
    """

    def __init__(self) -> None:
        self.holders: set[str] = set()

    def apply(self, entry: Entry) -> bytes:
        verb, _, name = entry.payload.decode().partition(" ")
        if verb == "sell" and len(self.holders) < 100:
            self.holders.add(name)
        elif verb == "return":
            self.holders.remove(name)  # a KeyError is the command's result on every node
        else:
            raise ValueError(f"cannot {verb!r}")
        return self.answer()

    def answer(self) -> bytes:
        return ", ".join(sorted(self.holders)).encode()

    def query(self, request: bytes) -> bytes:  # noqa: ARG002 - there is only one query
        return b"%d left" % (100 - len(self.holders))

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(json.dumps(sorted(self.holders)).encode())

    def restore(self, source: BinaryIO) -> None:
        self.holders = set(json.load(source))


class CarelessTickets(Tickets):
    """Nondeterministic: its results depend on the iteration order of a set."""

    def answer(self) -> bytes:
        return ", ".join(self.holders).encode()


COMMANDS = [
    b"sell ann",
    b"sell bob",
    b"sell cid",
    b"return bob",
    b"return dora",
    b"sell eve",
    b"sell finn",
    b"return ann",
]

if __name__ == "__main__":
    print(check_state_machine(Tickets, COMMANDS, queries=[b""], seeds=1).describe())
    try:
        check_state_machine(CarelessTickets, COMMANDS, queries=[b""], seeds=1)
    except StateMachineFault as fault:
        print("CarelessTickets breaks a rule:", fault)
