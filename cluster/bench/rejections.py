"""The CPU time of a call that validates and raises, beside one that succeeds, by kind of value."""

from __future__ import annotations

import socket
import tempfile
import time
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final, NamedTuple, TypedDict

import attrs
import msgspec
import pydantic

import replog
from cluster.bench.tables import Lines, header

_CALLS: Final = 100
_ROUNDS: Final = 3


@dataclass
class _Dataclass:
    limit: int


class _Struct(msgspec.Struct):
    limit: int


@attrs.define
class _Attrs:
    limit: int


class _Model(pydantic.BaseModel):
    limit: int


class _Tuple(NamedTuple):
    limit: int


class _Typed(TypedDict):
    limit: int


class _Kind(NamedTuple):
    name: str
    hint: Any
    make: Callable[[range], Any]
    read: Callable[[Any, int], Any] = lambda values, key: values[key]


def _records(name: str, cls: Any) -> _Kind:
    def make(keys: range) -> dict[int, Any]:
        return {key: cls(limit=1) for key in keys}

    return _Kind(f"`dict` of {name}", dict[int, cls], make, lambda values, key: values[key].limit)


_KINDS: Final = (
    _Kind("`dict` of `int`", dict[int, int], lambda keys: dict.fromkeys(keys, 1)),
    _Kind("`dict` of `Decimal`", dict[int, Decimal], lambda keys: dict.fromkeys(keys, Decimal(1))),
    _Kind("`defaultdict`", defaultdict[int, int], lambda keys: defaultdict(int, dict.fromkeys(keys, 1))),
    _Kind("`OrderedDict`", OrderedDict[int, int], lambda keys: OrderedDict.fromkeys(keys, 1)),
    _Kind("`Counter`", Counter[int], Counter),
    _Kind("`list`", list[int], list),
    _Kind("`deque`", deque[int], deque),
    _Kind(
        "`set`",
        set[int],
        set,
        lambda values, key: key in values,
    ),
    _records("dataclasses", _Dataclass),
    _records("msgspec structs", _Struct),
    _records("attrs classes", _Attrs),
    _records("pydantic models", _Model),
    _records("`NamedTuple`s", _Tuple),
    _Kind(
        "`dict` of `TypedDict`s",
        dict[int, _Typed],
        lambda keys: {key: {"limit": 1} for key in keys},
        lambda values, key: values[key]["limit"],
    ),
)


def _account(kind: _Kind) -> Any:
    class Account(replog.Replicated):
        def __init__(self) -> None:
            self.values, self.spent = kind.make(range(0)), 0

        @replog.command
        def fill(self, items: int) -> None:
            self.values = kind.make(range(items))

        @replog.command
        def spend(self, key: int, amount: int) -> None:
            self._check(key, amount)
            self.spent += amount

        def _check(self, key: int, amount: int) -> None:
            if kind.read(self.values, key) < amount:
                raise ValueError("over the limit")

    Account.__annotations__ = {"values": kind.hint, "spent": int}
    return Account()


async def rejections(items: int) -> Lines:
    yield header(
        f"{items:,} items in a", "Succeeds, µs", "Validates and raises, µs", "Missing key, µs", "Highest ratio"
    )
    for kind in _KINDS:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            address = f"127.0.0.1:{probe.getsockname()[1]}"
        cluster = replog.ClusterConfig(initial_members={"n1": address}, state_digest_entries=0)
        with tempfile.TemporaryDirectory() as directory:
            config = replog.NodeConfig(
                node_id="n1", data_dir=directory, bind_address=address, snapshot_replay_seconds=0
            )
            async with replog.Node(cluster, config, account := _account(kind)) as node:
                await node.options(timeout=60).call(account.fill, items)
                costs = [await _microseconds(node, account, *each) for each in ((1, 1), (1, 2), (items, 1))]
        ratio = max(costs[1:]) / costs[0]
        yield f"| {kind.name} | {' | '.join(f'{each:.0f}' for each in costs)} | {ratio:.1f} |"


async def _microseconds(node: replog.Node, account: Any, key: int, amount: int) -> float:
    rounds = []
    for _ in range(_ROUNDS):
        started = time.process_time()
        for _ in range(_CALLS):
            with suppress(ValueError, LookupError):
                await node.options(timeout=60).call(account.spend, key, amount)
        rounds.append(1e6 * (time.process_time() - started) / _CALLS)
    return min(rounds)
