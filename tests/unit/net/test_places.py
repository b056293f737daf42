"""What one client can take of a listener's room, and what is left for the others."""

from __future__ import annotations

import asyncio

import pytest

from replog.errors import Busy
from replog.net.places import STRANGERS_MAX, Place, Places
from replog.net.shares import STRANGERS_BYTES_MAX
from replog.security.callers import STRANGER, TRUSTED, Caller
from replog.security.identity import Identity, Role
from tests.unit.net.wire import MIB, Wire

pytestmark = pytest.mark.usefixtures("own_clock")

ANNA, BOB, NODE = (
    Caller(Identity("client", "anna", Role.READER, "01")),
    Caller(Identity("client", "bob", Role.READER, "02")),
    Caller(Identity("node", "n2", None, "03")),
)


def taken(places: Places, caller: Caller, *, holds: bool = False) -> Place:
    wire = Wire()
    wire.set_protocol(asyncio.Protocol())
    place = places.take(wire, "10.0.0.1:1", caller)
    assert place is not None
    if holds:
        place.hold()
    return place


async def test_whoever_comes_finds_a_place_whatever_the_others_hold() -> None:
    places = Places(16)
    for caller in (ANNA, BOB):
        for _ in range(16):
            taken(places, caller, holds=True)

    assert places.held == 14, "two are never held"
    for _ in range(100):
        taken(places, STRANGER, holds=True)
    peers = [taken(places, NODE, holds=True) for _ in range(2)]
    assert [places.has(peer) for peer in peers] == [True, True]
    assert places.refused == 32 + 100 + 2 - 16


async def test_one_client_holds_no_more_than_its_share_and_strangers_hold_nothing() -> None:
    places = Places(16)
    held = [taken(places, ANNA, holds=True) for _ in range(16)]
    assert places.held == 12
    for place in held:
        place.release()
    assert not places.held
    taken(places, STRANGER, holds=True)
    assert not places.held


async def test_bytes_of_one_client_leave_room_for_the_others() -> None:
    places = Places(16)
    places.unfinished_bytes_max, places.unfinished_bytes_of_one_max = 100 * MIB, 30 * MIB
    first, second = taken(places, ANNA), taken(places, ANNA)

    first.grow(30 * MIB)
    with pytest.raises(Busy, match="of one connection"):
        first.grow(1)
    second.grow(20 * MIB)
    with pytest.raises(Busy, match="of one client"):
        second.grow(1)
    strangers = taken(places, STRANGER), taken(places, STRANGER)
    strangers[0].grow(STRANGERS_BYTES_MAX - 5 * MIB)
    with pytest.raises(Busy, match="of one client"):
        strangers[1].grow(6 * MIB)
    taken(places, BOB).grow(23 * MIB)
    with pytest.raises(Busy, match="of all clients"):
        taken(places, TRUSTED).grow(1)
    assert places.requests_refused == 4

    first.transport.abort()
    assert len(places) == 5
    taken(places, ANNA).grow(30 * MIB)


async def test_of_many_strangers_the_oldest_goes_and_nobody_else() -> None:
    places = Places(10_000)
    friends = [taken(places, ANNA) for _ in range(10)]
    strangers = [taken(places, STRANGER) for _ in range(STRANGERS_MAX + 5)]
    for place in strangers:
        places.keep_stranger(place)

    assert [places.has(place) for place in strangers] == [False] * 5 + [True] * STRANGERS_MAX
    assert all(places.has(place) for place in friends)
    places.keep_stranger(strangers[0])
    assert len(places) == len(friends) + STRANGERS_MAX
