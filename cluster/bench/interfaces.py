"""The same write and read through each interface, beside etcd's JSON gateway and Redis.

All clusters run at once, so that their runs can alternate. Every request goes to the leader.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from base64 import b64encode
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from cluster.bench import beside_redis, callers
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.mixed_load import tls_context
from cluster.bench.outages import GrpcClient
from cluster.bench.pairs import Pairs
from cluster.bench.tables import Lines, alternating, header, progress, row
from replog import ReplogClient, blocking
from replog.config import CertificateFiles
from replog.kv import KeyValueClient
from replog.server.local import SERVE, LocalCluster

Run = Callable[[int, float], Awaitable[float]]
"""Takes the number of callers and the seconds, and returns the calls per second."""
Interface = Callable[[bytes], dict[str, Run]]
"""Takes the value, and returns a run for each kind of call, in the order in which they must run."""
_SECONDS_MAX: Final = 60.0


class Load(NamedTuple):
    title: str
    is_busy: bool
    value_bytes: int = 100
    is_secure: bool = False


LOADS: Final = (
    Load("1 in flight", is_busy=False),
    Load("{} in flight", is_busy=True),
    Load("The same with TLS", is_busy=True, is_secure=True),
    Load("The same with 100 KB, without TLS", is_busy=True, value_bytes=100_000),
)


class _Leader(NamedTuple):
    address: str
    port_address: str
    files: CertificateFiles | None
    """The certificate of a client."""
    own_files: CertificateFiles | None


@asynccontextmanager
async def _cluster(directory: Path, app: str, *, is_secure: bool) -> AsyncIterator[_Leader]:
    is_example = app == "store:Store"
    node = {"service_bind_address": "127.0.0.1:0"} if is_example else {}
    with LocalCluster.create(str(directory), node=node, process={"app": app}, secure=is_secure) as cluster:
        if is_example:
            cluster.command = ("env", "-C", str(beside_redis.EXAMPLE), *SERVE)
        cluster.start_all()
        await cluster.wait_serving()
        leader = await cluster.wait_leader()
        await cluster.disconnect()
        port_address = cluster.service_addresses()[leader] if is_example else ""
        own_files = CertificateFiles.in_directory(cluster.node(leader).certificates) if is_secure else None
        yield _Leader(cluster.node(leader).address, port_address, cluster.certificate_files, own_files)


def _key(number: int) -> bytes:
    return b"key%d" % number


def _json(**fields: bytes) -> bytes:
    return json.dumps({name: b64encode(each).decode() for name, each in fields.items()}).encode()


def _over(
    address: str,
    tls: ssl.SSLContext | None,
    read: callers.Reader,
    put: Callable[[bytes, bytes], bytes],
    get: Callable[[bytes], bytes],
) -> Interface:
    def runs(value: bytes) -> dict[str, Run]:
        run = partial(callers.from_connections, address, tls)
        return {
            "Write": partial(run, lambda number: put(_key(number), value), read),
            "Read": partial(run, lambda number: get(_key(number)), read),
        }

    return runs


def _calling(
    start: Callable[..., Awaitable[float]], put: Callable[[bytes, bytes], object], get: Callable[[bytes], object]
) -> Interface:
    return lambda value: {
        "Write": partial(start, lambda number: put(_key(number), value)),
        "Read": partial(start, lambda number: get(_key(number))),
    }


def _posting(address: str, tls: ssl.SSLContext | None, put_path: str, get_path: str) -> Interface:
    return _over(
        address,
        tls,
        callers.read_http,
        lambda key, value: callers.http_request("POST", put_path, _json(key=key, value=value)),
        lambda key: callers.http_request("POST", get_path, _json(key=key)),
    )


def _speaking_resp(address: str, tls: ssl.SSLContext | None) -> Interface:
    put, get = partial(callers.resp_request, b"SET"), partial(callers.resp_request, b"GET")
    return _over(address, tls, callers.read_resp, put, get)


def _only_small(interface: Interface) -> Interface:
    return lambda value: interface(value) if len(value) == LOADS[0].value_bytes else {}


def _tls(leader: _Leader) -> ssl.SSLContext | None:
    return None if leader.files is None else tls_context(leader.files, "http/1.1")


async def _clients(stack: AsyncExitStack, leader: _Leader) -> tuple[ReplogClient, blocking.ReplogClient]:
    addresses, tls = [leader.address], leader.files or ""
    threaded = blocking.ReplogClient(addresses, tls=tls, timeout=_SECONDS_MAX)
    stack.push_async_callback(asyncio.to_thread, threaded.close)
    return await stack.enter_async_context(ReplogClient(addresses, tls=tls, timeout=_SECONDS_MAX)), threaded


async def _stores(stack: AsyncExitStack, directory: Path, etcd: str, *, is_secure: bool) -> dict[str, Interface]:
    leader = await stack.enter_async_context(_cluster(directory / "kv", "kv", is_secure=is_secure))
    client, threaded = await _clients(stack, leader)
    store, threaded_store = KeyValueClient(client), blocking.KeyValueClient(threaded)
    members = stack.enter_context(EtcdCluster(etcd, directory, leader.own_files))
    members.start_all()
    async with GrpcClient(members.addresses, leader.files) as grpc:
        etcd_address = members.addresses[await asyncio.wait_for(grpc.leader(), _SECONDS_MAX)]
    paths = ("/v3/kv/put", "/v3/kv/range")
    return {
        "Key-value store: `KeyValueClient`": _calling(callers.from_tasks, store.put, store.get),
        "Key-value store: blocking client": _calling(callers.from_threads, threaded_store.put, threaded_store.get),
        "Key-value store: JSON gateway": _posting(leader.address, _tls(leader), *paths),
        f"etcd {etcd_version(etcd)}: JSON gateway": _posting(etcd_address, _tls(leader), *paths),
    }


async def _objects(stack: AsyncExitStack, directory: Path, *, is_secure: bool) -> dict[str, Interface]:
    app, pairs = f"{Pairs.__module__}:{Pairs.__name__}", Pairs()
    leader = await stack.enter_async_context(_cluster(directory / "objects", app, is_secure=is_secure))
    client, threaded = await _clients(stack, leader)

    async def hold(number: int) -> None:
        async with client.lock(f"lock{number}"):
            pass

    return {
        "Object: client": _calling(
            callers.from_tasks,
            lambda key, value: client.call(pairs.put, key, value),
            lambda key: client.read(pairs.get, key),
        ),
        "Object: blocking client": _calling(
            callers.from_threads,
            lambda key, value: threaded.call(pairs.put, key, value),
            lambda key: threaded.read(pairs.get, key),
        ),
        "Object: HTTP": _posting(leader.address, _tls(leader), "/v1/objects/Pairs/put", "/v1/objects/Pairs/get"),
        "Lock: client": _only_small(lambda _: {"Acquire and release": partial(callers.from_tasks, hold)}),
    }


async def _own_stores(stack: AsyncExitStack, directory: Path, *, is_secure: bool) -> dict[str, Interface]:
    leader = await stack.enter_async_context(_cluster(directory / "example", "store:Store", is_secure=is_secure))
    found = {
        "Example store: HTTP route": _over(
            leader.address,
            _tls(leader),
            callers.read_http,
            lambda key, value: callers.http_request("PUT", f"/v1/store/keys/{key.decode()}", value),
            lambda key: callers.http_request("GET", f"/v1/store/keys/{key.decode()}"),
        ),
        "Example store: port": _speaking_resp(leader.port_address, _tls(leader)),
    }
    found = {name: _only_small(each) for name, each in found.items()}  # the example limits its values
    if not is_secure:
        port = stack.enter_context(beside_redis.redis(directory / "redis"))
        found["Redis"] = _speaking_resp(f"127.0.0.1:{port}", None)
    return found


async def interfaces(where: str, *, in_flight: int, seconds: float, rounds: int, etcd: str) -> Lines:
    rates: dict[tuple[str, str], dict[Load, list[float]]] = defaultdict(lambda: defaultdict(list))
    for is_secure in (False, True):
        directory = await asyncio.to_thread(Path(where, "tls" if is_secure else "plain").resolve)
        async with AsyncExitStack() as stack:
            found = await _stores(stack, directory, etcd, is_secure=is_secure)
            found |= await _objects(stack, directory, is_secure=is_secure)
            found |= await _own_stores(stack, directory, is_secure=is_secure)
            for load in (each for each in LOADS if each.is_secure == is_secure):
                for name in alternating(list(found), rounds):
                    for call, run in found[name](b"v" * load.value_bytes).items():
                        rates[name, call][load].append(rate := await run(in_flight if load.is_busy else 1, seconds))
                        progress(f"{name}, {call}, {load.title.format(in_flight)}: {rate:,.0f}")
    yield header("Interface", "Call", *(each.title.format(in_flight) for each in LOADS), labels=2)
    for labels, by_load in rates.items():
        yield row(*labels, *(f"{median(by_load[each]):,.0f}" if each in by_load else "" for each in LOADS))
