"""A wrong argument is a `TypeError` of the call that has it, and nothing is sent."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from replog.client import AdminClient, ReplogClient, admin
from replog.errors import ConfigError
from replog.kv.client import KeyValueClient
from replog.kv.lock import KeyValueLock

ADDRESS = "127.0.0.1:1"

NOT_BYTES = ["text", 5, None, [b"x"], bytearray(b"x"), memoryview(b"x"), 1.5]
NOT_SECONDS = [True, "1", math.nan, -1, -0.5, math.inf, 10**400, [1], b"1"]
NOT_NUMBERS = ["5", 1.5, 2**63, 10**400]
NOT_TEXT = [5, None, b"x", ["a"]]


def generator() -> Iterator[bytes]:
    yield b"x"


NOT_MANY_BYTES = [
    "text",
    b"text",
    None,
    5,
    generator(),
    {b"x"},
    {b"x": 1},
    [b"x", "text"],
    [None],
    (b"x", bytearray(b"x")),
]

Ask = Callable[[Any, Any], Awaitable[object]]

REQUESTS: dict[str, tuple[Ask, list[Any]]] = {
    "propose": (lambda client, wrong: client.propose(wrong), NOT_BYTES),
    "propose timeout": (lambda client, wrong: client.propose(b"x", timeout=wrong), NOT_SECONDS),
    "propose_many": (lambda client, wrong: client.propose_many(wrong), NOT_MANY_BYTES),
    "propose_many timeout": (lambda client, wrong: client.propose_many([b"x"], timeout=wrong), NOT_SECONDS),
    "query": (lambda client, wrong: client.query(wrong), NOT_BYTES),
    "query timeout": (lambda client, wrong: client.query(b"x", timeout=wrong), NOT_SECONDS),
    "query max_age": (lambda client, wrong: client.query(b"x", consistency="stale", max_age=wrong), NOT_SECONDS),
    "query consistency": (lambda client, wrong: client.query(b"x", consistency=wrong), [5, None, ["stale"]]),
    "read_barrier timeout": (lambda client, wrong: client.read_barrier(timeout=wrong), NOT_SECONDS),
    "status": (lambda client, wrong: client.status(wrong), [5, b"x", [ADDRESS]]),
    "status timeout": (lambda client, wrong: client.status(timeout=wrong), NOT_SECONDS),
}

KEY_VALUE: dict[str, tuple[Ask, list[Any]]] = {
    "put key": (lambda client, wrong: client.put(wrong, b"v"), NOT_BYTES),
    "put value": (lambda client, wrong: client.put(b"k", wrong), NOT_BYTES),
    "put timeout": (lambda client, wrong: client.put(b"k", b"v", timeout=wrong), NOT_SECONDS),
    "put_many": (
        lambda client, wrong: client.put_many(wrong),
        ["text", None, generator(), {b"k": b"v"}, [b"kv"], [(b"k",)], [(b"k", "v")]],
    ),
    "delete": (lambda client, wrong: client.delete(wrong), NOT_BYTES),
    "get": (lambda client, wrong: client.get(wrong), NOT_BYTES),
    "get consistency": (lambda client, wrong: client.get(b"k", consistency=wrong), [5, None]),
    "compare_and_set value": (lambda client, wrong: client.compare_and_set(b"k", wrong, None), NOT_BYTES),
    "compare_and_set expected": (lambda client, wrong: client.compare_and_set(b"k", b"v", wrong), ["1", 1.5, [b"x"]]),
    "put lease": (lambda client, wrong: client.put(b"k", b"v", lease=wrong), NOT_NUMBERS),
    "compare_and_set revision": (lambda client, wrong: client.compare_and_set(b"k", b"v", wrong), [-1, 2**63]),
    "grant": (lambda client, wrong: client.grant(wrong), [0, *NOT_NUMBERS]),
    "renew": (lambda client, wrong: client.renew(wrong), NOT_NUMBERS),
    "revoke": (lambda client, wrong: client.revoke(wrong), NOT_NUMBERS),
    "compact": (lambda client, wrong: client.compact(wrong), [-1, *NOT_NUMBERS]),
    "keep_history revisions": (lambda client, wrong: client.keep_history(revisions=wrong), [-1, *NOT_NUMBERS]),
    "keep_history size_bytes": (lambda client, wrong: client.keep_history(size_bytes=wrong), [-1, *NOT_NUMBERS]),
    "watch since": (lambda client, wrong: anext(client.watch(b"k", since=wrong)), [-1, *NOT_NUMBERS]),
    "lock ttl": (lambda client, wrong: KeyValueLock(client, b"k", ttl=wrong).__aenter__(), [0, *NOT_NUMBERS]),
    "range": (lambda client, wrong: client.range(wrong), [None, b"x"]),
    "scan prefix": (lambda client, wrong: anext(client.scan(wrong)), NOT_BYTES),
}

OPERATIONS: dict[str, tuple[Ask, list[Any]]] = {
    "change_membership": (
        lambda client, wrong: client.change_membership(wrong),
        [None, "x", ["x"], admin.promote("a")],
    ),
    "change_membership force": (lambda client, wrong: client.change_membership([], force=wrong), ["no", 1, None]),
    "replace": (lambda client, wrong: client.replace(wrong, "b", ADDRESS), NOT_TEXT),
    "replace address": (lambda client, wrong: client.replace("a", "b", wrong), NOT_TEXT),
    "readmit": (lambda client, wrong: client.readmit(wrong), NOT_TEXT),
    "transfer_leadership": (lambda client, wrong: client.transfer_leadership(wrong), [5, b"x", ["a"]]),
}


def _named(wrong: Any) -> str:
    """The same in every process: an address in memory is not."""
    return str(wrong).partition(" at 0x")[0][:40]


def _cases(table: dict[str, tuple[Ask, list[Any]]]) -> list[Any]:
    return [
        pytest.param(ask, wrong, id=f"{name}: {_named(wrong)}")
        for name, (ask, all_wrong) in table.items()
        for wrong in all_wrong
    ]


@pytest.mark.parametrize(("ask", "wrong"), _cases(REQUESTS))
async def test_a_client_refuses_it(ask: Ask, wrong: Any) -> None:
    async with ReplogClient([ADDRESS]) as client:
        with pytest.raises(TypeError, match=r"found .*, allowed: "):
            await ask(client, wrong)


@pytest.mark.parametrize(("ask", "wrong"), _cases(KEY_VALUE))
async def test_a_key_value_client_refuses_it(ask: Ask, wrong: Any) -> None:
    async with KeyValueClient(ReplogClient([ADDRESS])) as client:
        with pytest.raises(TypeError, match=r"found .*, allowed: "):
            await ask(client, wrong)


@pytest.mark.parametrize(("ask", "wrong"), _cases(OPERATIONS))
async def test_an_admin_client_refuses_it(ask: Ask, wrong: Any) -> None:
    async with AdminClient(ADDRESS) as client:
        with pytest.raises(TypeError, match=r"found .*, allowed: "):
            await ask(client, wrong)


@pytest.mark.parametrize(
    "options",
    [
        *(
            {"addresses": wrong}
            for wrong in [ADDRESS, ADDRESS.encode(), None, 5, {ADDRESS}, [5], [None], [ADDRESS, b"x"]]
        ),
        *({"timeout": wrong} for wrong in [*NOT_SECONDS, None]),
        *({"cluster_id": wrong} for wrong in NOT_TEXT),
        {"follow_leader": "no"},
    ],
    ids=lambda options: _named(options),
)
def test_a_client_is_not_made_of_it(options: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match=r"found .*, allowed: "):
        ReplogClient(**{"addresses": [ADDRESS], **options})


@pytest.mark.parametrize("make", [ReplogClient, lambda addresses, **options: AdminClient(addresses[0], **options)])
def test_a_timeout_that_is_set_later_is_looked_at_as_well(make: Callable[..., Any]) -> None:
    client = make([ADDRESS])

    with pytest.raises(TypeError, match="timeout: found nan"):
        client.timeout = math.nan


def test_a_value_that_only_the_configuration_forbids_names_its_field() -> None:
    with pytest.raises(ConfigError, match="timeout"):
        ReplogClient([ADDRESS], timeout=0)
    with pytest.raises(ConfigError, match="addresses"):
        ReplogClient([])
    with pytest.raises(ConfigError, match="address"):
        AdminClient("nowhere")


def test_the_message_says_how_to_make_bytes_of_a_buffer() -> None:
    from replog.validation.arguments import check_bytes

    with pytest.raises(TypeError, match=r"command: found bytearray, allowed: bytes; bytes\(command\) makes a copy"):
        check_bytes("command", bytearray(b"x"))
