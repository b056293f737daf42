"""What one client can take of a listener's room, and what is left for the others."""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import Busy
from replog.net.http2.limits import StreamLimit
from replog.net.slots import ANONYMOUS_BYTES_MAX, ANONYMOUS_MAX, ConnectionSlot, ConnectionSlots
from replog.security.callers import ANONYMOUS, TRUSTED, Principal
from replog.security.identity import ClientRole, Subject
from tests.unit.net.wire import MIB, Wire

pytestmark = pytest.mark.usefixtures("own_clock")

ANNA, BOB, NODE = (
    Principal(Subject("client", "anna", ClientRole.READER, "01")),
    Principal(Subject("client", "bob", ClientRole.READER, "02")),
    Principal(Subject("node", "n2", None, "03")),
)


def taken(slots: ConnectionSlots, caller: Principal, *, holds: bool = False) -> ConnectionSlot:
    wire = Wire()
    wire.set_protocol(asyncio.Protocol())
    slot = slots.take(wire, "10.0.0.1:1", caller)
    assert slot is not None
    if holds:
        slot.hold()
    return slot


async def test_whoever_comes_finds_a_place_whatever_the_others_hold() -> None:
    slots = ConnectionSlots(16)
    for caller in (ANNA, BOB):
        for _ in range(16):
            taken(slots, caller, holds=True)

    assert slots.held.used == 14, "two are never held"
    for _ in range(100):
        taken(slots, ANONYMOUS, holds=True)
    peers = [taken(slots, NODE, holds=True) for _ in range(2)]
    assert [peer.is_open for peer in peers] == [True, True]
    assert slots.refused == 32 + 100 + 2 - 16


async def test_one_client_holds_no_more_than_its_share_and_anonymous_clients_hold_nothing() -> None:
    slots = ConnectionSlots(16)
    held = [taken(slots, ANNA, holds=True) for _ in range(16)]
    assert slots.held.used == 12
    for slot in held:
        slot.release()
    assert not slots.held.used
    taken(slots, ANONYMOUS, holds=True)
    assert not slots.held.used


async def test_bytes_of_one_client_leave_capacity_for_the_others() -> None:
    slots = ConnectionSlots(16)
    slots.unfinished.limit, slots.connection_bytes_max = 100 * MIB, 30 * MIB
    first, second = taken(slots, ANNA), taken(slots, ANNA)

    first.grow(30 * MIB)
    with pytest.raises(Busy, match="of one connection"):
        first.grow(1)
    second.grow(20 * MIB)
    with pytest.raises(Busy, match="of one client"):
        second.grow(1)
    strangers = taken(slots, ANONYMOUS), taken(slots, ANONYMOUS)
    strangers[0].grow(ANONYMOUS_BYTES_MAX - 5 * MIB)
    with pytest.raises(Busy, match="of one client"):
        strangers[1].grow(6 * MIB)
    taken(slots, BOB).grow(23 * MIB)
    with pytest.raises(Busy, match="of all clients"):
        taken(slots, TRUSTED).grow(1)
    assert slots.requests_refused == 4

    first.transport.abort()
    assert len(slots) == 5
    taken(slots, ANNA).grow(30 * MIB)


async def test_of_many_anonymous_clients_the_oldest_goes_and_no_other() -> None:
    slots = ConnectionSlots(10_000)
    friends = [taken(slots, ANNA) for _ in range(10)]
    strangers = [taken(slots, ANONYMOUS) for _ in range(ANONYMOUS_MAX + 5)]
    for slot in strangers:
        slots.mark_anonymous(slot)

    assert [slot.is_open for slot in strangers] == [False] * 5 + [True] * ANONYMOUS_MAX
    assert all(slot.is_open for slot in friends)
    slots.mark_anonymous(strangers[0])
    assert len(slots) == len(friends) + ANONYMOUS_MAX


async def test_full_memory_refuses_a_burst_but_not_peers_small_messages_or_a_single_large_one() -> None:
    slots = ConnectionSlots(16)
    slots.bursts.can_grow = lambda _: False
    first, second, peer = taken(slots, ANNA), taken(slots, BOB), taken(slots, NODE)
    peer.carries_raft = True
    for _ in range(10):
        first.grow(MIB)
    first.grow(-10 * MIB)  # complete, but perhaps still queued

    with pytest.raises(Busy, match="memory is full"):
        second.grow(MIB)
    second.grow(1000)
    peer.grow(MIB)
    await asyncio.sleep(0.1)
    second.grow(MIB)
    assert (slots.requests_refused, slots.unfinished.used) == (1, 2 * MIB + 1000)


async def test_idle_streams_are_no_burst() -> None:
    slots = ConnectionSlots(16)
    slots.bursts.can_grow, slots.bursts.quotas = lambda _: False, [slots.unfinished]
    slot = taken(slots, ANNA)
    limit = StreamLimit(slot)
    while limit.streams < 4000:
        limit.grow(1)

    slot.grow(MIB)
    assert slots.unfinished.used > 16 * MIB
    slot.closed()
    limit.give_back()
    assert slots.unfinished.used == slots.bursts.reserved_bytes == 0


async def test_the_requests_of_one_connection_need_memory_for_their_copies() -> None:
    slots = ConnectionSlots(16)
    slots.bursts.can_grow, slots.bursts.quotas = lambda size: size < 10 * MIB, [slots.unfinished]
    slot = taken(slots, ANNA)
    slot.grow(30 * MIB)

    with pytest.raises(Busy, match="memory is full"):
        slot.grow(MIB)
