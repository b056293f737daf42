"""State machines for the tests of the suite: a sound one, and one for each mistake.

They are in a module of their own so that other processes can import them.
"""

from __future__ import annotations

import json
import random
import threading
import time
from collections.abc import Sequence
from datetime import datetime
from random import Random
from typing import Any, BinaryIO

from replog import BytesSnapshot, Entry, StateMachine
from replog.statemachine import CommandError, SnapshotWriter
from replog.types import Index, Term, Time

COMMANDS = [
    b"join red ann",
    b"join red bob",
    b"join blue cid",
    b"leave red ann",
    b"join red dora",
    b"join red eve",
    b"leave blue bob",
    b"join green ann",
    b"clear red",
    b"join red finn",
]
QUERIES = [b"red", b"blue", b"nobody", b"\xff"]
"""The last one is no team's name, and is refused."""


def draw(chance: Random) -> bytes:
    """A command of `Teams`."""
    team, name = chance.choice(("red", "blue", "green")), chance.choice(("ann", "bob", "cid", "dora", "eve"))
    return f"{chance.choice(('join', 'join', 'leave', 'clear'))} {team} {name}".encode()


class Teams(StateMachine):
    """``join TEAM NAME``, ``leave TEAM NAME``, ``clear TEAM``. Sound."""

    def __init__(self) -> None:
        self.teams: dict[str, set[str]] = {}
        self.changes = 0

    def apply(self, entry: Entry) -> bytes:
        verb, team, *names = entry.payload.decode().split()
        return self.do(verb, team, names)

    def do(self, verb: str, team: str, names: Sequence[str]) -> bytes:
        members = self.teams.get(team, set())
        if verb == "join":
            self.teams.setdefault(team, set()).add(names[0])
        elif verb == "leave":
            if names[0] not in members:
                raise KeyError(f"{names[0]} is not in {team}")
            members.remove(names[0])
        elif verb == "clear":
            self.teams.pop(team, None)
        else:
            raise ValueError(f"unknown command {verb!r}")
        self.changes += 1
        return self.show(team)

    def show(self, team: str) -> bytes:
        return " ".join(sorted(self.teams.get(team, ()))).encode()

    def query(self, request: bytes) -> bytes:
        return self.show(request.decode())

    def dump(self) -> dict[str, Any]:
        return {
            "changes": self.changes,
            "teams": {team: sorted(members) for team, members in sorted(self.teams.items())},
        }

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(json.dumps(self.dump()).encode())

    def restore(self, source: BinaryIO) -> None:
        body = json.load(source)
        self.changes = body["changes"]
        self.teams = {team: set(members) for team, members in body["teams"].items()}


# --- Not deterministic


class OrderOfASet(Teams):
    def show(self, team: str) -> bytes:
        return " ".join(self.teams.get(team, ())).encode()


class OrderOfASetInItsSnapshot(Teams):
    def dump(self) -> dict[str, Any]:
        return {"changes": self.changes, "teams": {team: list(members) for team, members in self.teams.items()}}


class Hashes(Teams):
    def show(self, team: str) -> bytes:
        return str(hash(team)).encode()


class RandomNumbers(Teams):
    def show(self, team: str) -> bytes:
        return str(random.getrandbits(64)).encode()


class ReadsTheClockInDays(Teams):
    def show(self, team: str) -> bytes:
        return str(int(time.time()) // 86_400).encode()


class ReadsTheDate(Teams):
    def show(self, team: str) -> bytes:
        return str(datetime.now().hour).encode()  # noqa: DTZ005 - the mistake that is to be found


class RandomDigest(Teams):
    def state_digest(self) -> bytes:
        return str(id(self)).encode()


class RandomAnswers(Teams):
    def query(self, request: bytes) -> bytes:
        return str(hash(request)).encode()


# --- Breaks another rule


class ChangesBeforeItRaises(Teams):
    def do(self, verb: str, team: str, names: Sequence[str]) -> bytes:
        self.changes += 1
        return super().do(verb, team, names)


class ForgetsInItsSnapshot(Teams):
    def restore(self, source: BinaryIO) -> None:
        super().restore(source)
        self.teams.pop("blue", None)


class RestoresOverWhatWasThere(Teams):
    def restore(self, source: BinaryIO) -> None:
        body = json.load(source)
        self.changes = body["changes"]
        for team, members in body["teams"].items():
            self.teams.setdefault(team, set()).update(members)


class LiveSnapshot(Teams):
    def snapshot(self) -> SnapshotWriter:
        machine = self

        class Live:
            def write(self, sink: BinaryIO) -> None:
                sink.write(json.dumps(machine.dump()).encode())

        return Live()


class OtherBatches(Teams):
    """Counts a batch as one change."""

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        before = self.changes
        results = super().apply_batch(first_index, term, time, payloads)
        self.changes = min(self.changes, before + 1)
        return results


class RaisesOutOfABatch(Teams):
    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        return [self.apply(Entry(index, term, 1, payload)) for index, payload in enumerate(payloads, first_index)]  # type: ignore[arg-type]  # a kind


class AnswersOtherwiseTogether(Teams):
    """Its query_batch refuses with another exception."""

    def query_batch(self, requests: Sequence[bytes]) -> list[bytes | Exception]:
        answers = super().query_batch(requests)
        return [answer if isinstance(answer, bytes) else LookupError(str(answer)) for answer in answers]


class ForgetsAnAnswer(Teams):
    def query_batch(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception]:
        return super().query_batch(requests)[1:]


class RaisesOutOfQueries(Teams):
    def query_batch(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception]:
        return [self.query(request) for request in requests]


class ReturnsText(Teams):
    def apply(self, entry: Entry) -> bytes:
        return super().apply(entry).decode()  # type: ignore[return-value]  # the mistake that is to be found


class ChangesWhenAsked(Teams):
    def query(self, request: bytes) -> bytes:
        self.changes += 1
        return super().query(request)


class DigestIsNotRestored(Teams):
    def __init__(self) -> None:
        super().__init__()
        self.applied = 0

    def apply(self, entry: Entry) -> bytes:
        self.applied += 1
        return super().apply(entry)

    def state_digest(self) -> bytes:
        return b"%d" % self.applied


class CannotWriteASnapshot(Teams):
    def dump(self) -> dict[str, Any]:
        return {"changes": self.changes, "teams": self.teams}


class NeedsAnArgument(Teams):
    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name


class HoldsAState(Teams):
    def durable_index(self) -> Index:
        return 7


class OnlyWrongInACluster(Teams):
    """Its machines share something in a process. One machine alone shows nothing of that."""

    restarts = 0

    def restore(self, source: BinaryIO) -> None:
        super().restore(source)
        type(self).restarts += 1

    def show(self, team: str) -> bytes:
        return super().show(team) + (b" again" if type(self).restarts > 1000 else b"")


# --- Breaks the contract of one method


class Counter(StateMachine):
    """The README's: it answers no queries."""

    def __init__(self) -> None:
        self.value = 0

    def apply(self, entry: Entry) -> bytes:
        self.value += int(entry.payload)
        return str(self.value).encode()

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(str(self.value).encode())

    def restore(self, source: BinaryIO) -> None:
        self.value = int(source.read())


def counter(**methods: Any) -> type[Counter]:
    """A `Counter` with other methods."""
    return type("Broken", (Counter,), methods)


def raises(error: BaseException) -> Any:
    def method(*_: Any) -> Any:
        raise error

    return method


def returns(value: Any) -> Any:
    return lambda *_: value


def _only_here(machine: Counter, _source: BinaryIO) -> None:
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("objects created in a thread can only be used in that same thread")


BROKEN: list[tuple[type[Counter], str, str]] = [
    (counter(restore=_only_here), "snapshot", "can only be used in that same thread"),
    (counter(apply=returns(None)), "results", "returned a NoneType, None; apply returns bytes"),
    (counter(apply=returns(7)), "results", "returned a int, 7; apply returns bytes"),
    (counter(apply=raises(SystemExit(0))), "results", "raised SystemExit, which would terminate the process"),
    (counter(query=returns("text")), "query", "returned a str, 'text'; query returns bytes"),
    (counter(query=raises(SystemExit(0))), "query", "raised SystemExit"),
    (counter(query_batch=returns(None)), "query", "query_batch returned a NoneType"),
    (counter(state_digest=returns(1)), "results", "state_digest returned a int, 1"),
    (counter(state_digest=raises(ValueError("no"))), "results", "state_digest raised ValueError: no"),
    (
        counter(snapshot=returns(b"3")),
        "snapshot",
        "snapshot returned bytes, which has no method write: wrap them in a replog.BytesSnapshot",
    ),
    (counter(snapshot=returns(None)), "snapshot", "snapshot returned NoneType, which has no method write"),
    (
        counter(snapshot=raises(NotImplementedError())),
        "snapshot",
        "after 0 commands no snapshot can be written: NotImplementedError",
    ),
    (
        counter(snapshot=lambda _: BytesSnapshot(random.randbytes(8))),
        "snapshot",
        "two consecutive snapshots taken after 0 commands",
    ),
    (counter(restore=raises(ValueError("\ud800"))), "snapshot", "cannot be restored in a new machine: ValueError"),
    (counter(apply_batch=returns(None)), "batch", "apply_batch returned a NoneType"),
    (
        counter(apply_batch=lambda _machine, _first, _term, _time, commands: [None] * len(commands)),
        "results",
        "a result is bytes or a CommandError",
    ),
]

SOUND: list[type[Counter]] = [
    Counter,
    counter(query=raises(ValueError("asked for nothing"))),
    counter(apply=raises(ValueError("always"))),
    counter(apply=raises(ValueError("\ud800"))),
    counter(query=lambda machine, _: b"%d" % machine.value),
]


class Reminds(StateMachine):
    """Counts every 40 ms for each command. So the state depends on each step of the time."""

    def __init__(self) -> None:
        self.due: dict[str, int] = {}
        self.calls = 0

    def apply(self, entry: Entry) -> bytes:
        self.due[entry.payload.hex()] = entry.time + 40
        return b"%d" % self.calls

    def advance(self, time: Time) -> None:
        for name, due in self.due.items():
            if due <= time:
                self.due[name] = time + 40
                self.calls += 1

    def wakes_at(self) -> Time | None:
        return min(self.due.values(), default=None)

    def query(self, request: bytes) -> bytes:
        return b"%d" % self.calls

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(json.dumps([self.calls, self.due]).encode())

    def restore(self, source: BinaryIO) -> None:
        self.calls, self.due = json.loads(source.read())
