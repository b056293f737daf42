"""A replicated key-value store with TTLs and watches. Run it with `replog up --app store:Store`.

Commands and queries are JSON arrays:

    ["put", KEY, VALUE, TTL_MS]   ["delete", KEY]   ["limit", KEYS_MAX]
    ["add", KEY, NUMBER]          ["expire", KEY, TTL_MS]
    ["get", KEY]                  ["changes", AFTER_REVISION]
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from typing import Any, BinaryIO

from api import StoreApi
from msgspec import json
from prometheus_client.core import GaugeMetricFamily
from resp import RedisApi
from table import RECORD, Table, TableSnapshot

import replog
from replog.service import Service, ServiceContext
from replog.statemachine import beyond_loss

HISTORY = 10_000  # a watcher can resume after missing this many changes
PAGE = 1000
VALUE_BYTES_MAX = 4096  # this bounds the size of the history, and of a page of it


def checked(key: str) -> str:
    if not 0 < len(key.encode()) <= 500:  # LMDB would refuse it only later, in the flush
        raise ValueError("a key must have 1 to 500 bytes")
    return key


class Store(replog.DiskStateMachine, replog.LongPolling, replog.HasMetrics):
    def __init__(self) -> None:
        self.counters = {"revision": 0, "keys": 0, "keys_max": 1_000_000}
        self.deadlines: list[tuple[int, str]] = []  # a heap, which may hold outdated items

    def node_services(self, context: ServiceContext) -> list[Service]:
        return [StoreApi(context, lambda: self.counters["keys_max"] - self.counters["keys"]), RedisApi(context)]

    def read(self, row: str) -> Any:
        return json.decode(self.table.get(row.encode()) or b"null")

    def write(self, row: str, value: Any) -> None:
        self.table.put(row.encode(), None if value is None else json.encode(value))

    # -- commands --

    def apply(self, entry: replog.Entry) -> bytes:
        result: dict[str, int] = {}
        match json.decode(entry.payload):
            case ["put", str(key), str(value), int(ttl_ms)] if 0 <= ttl_ms < 2**40:
                self.put(checked(key), value, entry.time + ttl_ms if ttl_ms else None)
            case ["add", str(key), int(step)]:
                present = self.read(f"key/{checked(key)}")
                result["value"] = (0 if present is None else int(present)) + step
                if not -(2**63) <= result["value"] < 2**63:
                    raise ValueError("a counter has 64 bits")
                self.put(key, str(result["value"]), self.read(f"ttl/{key}"))
            case ["expire", str(key), int(ttl_ms)] if ttl_ms < 2**40:
                present = self.read(f"key/{checked(key)}")
                result["found"] = present is not None
                if present is not None:
                    self.change(key, present if ttl_ms > 0 else None, entry.time + ttl_ms if ttl_ms > 0 else None)
            case ["delete", str(key)]:
                result["found"] = self.read(f"key/{checked(key)}") is not None
                self.change(key, None)
            case ["limit", int(keys_max)] if keys_max >= 0:
                self.counters["keys_max"] = keys_max
                self.write("counters", self.counters)
            case _:
                raise ValueError("expected put, add, expire, delete or limit, with its arguments")
        return json.encode({"revision": self.counters["revision"], **result})

    def put(self, key: str, value: str, deadline: int | None) -> None:
        if len(value.encode()) > VALUE_BYTES_MAX:
            raise ValueError(f"a value may have up to {VALUE_BYTES_MAX} bytes")
        if self.counters["keys"] >= self.counters["keys_max"] and self.read(f"key/{key}") is None:
            raise ValueError("the store is full")
        self.change(key, value, deadline)

    def change(self, key: str, value: str | None, deadline: int | None = None) -> None:
        self.counters["keys"] += (value is not None) - (self.read(f"key/{key}") is not None)
        revision = self.counters["revision"] = self.counters["revision"] + 1
        self.write("counters", self.counters)
        self.write(f"key/{key}", value)
        self.write(f"ttl/{key}", deadline)
        self.write(f"change/{revision % HISTORY}", {"revision": revision, "key": key, "value": value})
        if deadline is not None:
            heapq.heappush(self.deadlines, (deadline, key))
        while self.deadlines and self.read(f"ttl/{self.deadlines[0][1]}") != self.deadlines[0][0]:
            heapq.heappop(self.deadlines)

    def advance(self, time: int) -> None:
        while self.deadlines and self.deadlines[0][0] <= time:
            self.change(self.deadlines[0][1], None)

    def wakes_at(self) -> int | None:
        return self.deadlines[0][0] if self.deadlines else None

    def frees_space(self, command: bytes) -> bool:
        return json.decode(command)[0] in ("delete", "limit")

    def after_recovery(self, floor: int) -> None:
        self.counters["revision"] = beyond_loss(self.counters["revision"], floor)
        self.write("counters", self.counters)

    # -- queries --

    def query(self, request: bytes) -> bytes:
        revision = self.counters["revision"]
        match json.decode(request):
            case ["get", str(key)]:
                value = self.read(f"key/{key}") if len(key.encode()) <= 500 else None
                return json.encode({"value": value, "revision": revision})
            case ["changes", int(after)]:  # null means that the history lacks some of them
                wanted = [*range(after + 1, min(revision, after + PAGE) + 1)]
                changes = [self.read(f"change/{each % HISTORY}") for each in wanted]
                is_whole = after <= revision and [each and each["revision"] for each in changes] == wanted
                return json.encode(changes if is_whole else None)
        raise ValueError("expected get or changes, with its argument")

    def queries_at_once(self, requests: Sequence[bytes]) -> int:
        return len(requests) if all(each.startswith(b'["get"') for each in requests) else 1  # a page is large

    def long_poll_condition(self, request: bytes) -> Callable[[], bool] | None:
        match json.decode(request):
            case ["changes", int(after)]:
                return lambda: self.counters["revision"] > after
        return None

    def state_metrics(self) -> Iterator[GaugeMetricFamily]:
        yield GaugeMetricFamily("store_keys", "Keys in the store", self.counters["keys"])

    # -- files --

    def open(self, directory: str) -> bytes | None:
        self.table = Table(directory)
        self.load()
        return self.table.get(RECORD)

    def load(self) -> None:
        self.counters = self.read("counters") or Store().counters
        self.deadlines = sorted((int(deadline), row[4:].decode()) for row, deadline in self.table.stored(b"ttl/"))

    def checkpoint(self, checkpoint: replog.Checkpoint) -> Callable[[], None]:
        return self.table.checkpoint(checkpoint)

    def checkpoint_space_needed(self) -> int:
        return 2 * self.table.size_bytes()  # a flush may copy every page, and so does a snapshot

    def snapshot(self) -> TableSnapshot:
        return TableSnapshot(self.table)

    def restore(self, source: BinaryIO) -> None:
        self.table.restore(source)
        self.load()

    def close(self) -> None:
        if hasattr(self, "table"):  # `open` may have failed
            self.table.database.close()
