"""Cluster version 10 fixes the bytes of a clock record, and the values that follow from it."""

from types import SimpleNamespace

import msgspec

import replog
from replog.cluster_version import VERSION_10
from replog.replica.log.clock_records import ClockRecords, decode_clock_record
from tests.unit.objects.samples import alone, apply, snapshot

RECORD = bytes.fromhex("1c18c62077a1010000" + "00" * 14 + "0102")


class Stamps(replog.Replicated):
    @replog.command
    def draw(self) -> str:
        generator = replog.random()
        return f"{replog.now().isoformat()} {replog.uuid4()} {generator.random()} {generator.getrandbits(600) % 1000}"


def test_the_record_and_the_values_are_pinned():
    records = ClockRecords(SimpleNamespace(required_version=lambda: VERSION_10), lambda: 1_793_000_000_000, lambda: 258)
    machine = alone(stamps := Stamps())
    machine.set_cluster_version(VERSION_10)

    assert records.due(1, 1_000) == RECORD
    machine._replog_set_clock(*decode_clock_record(RECORD), 0)

    assert (
        apply(machine, stamps.draw)
        == "2026-10-26T07:33:19+00:00 3b8acb6b-7a10-43af-9d27-135808007a5d 0.20914696638913866 591"
    )
    assert msgspec.msgpack.decode(snapshot(machine))["clock"] == [1_792_999_999_000, RECORD[-16:], 1_735_689_600_000]
