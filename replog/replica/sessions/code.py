"""The record of which code decides what commands do, in snapshots and in the log.

Both are msgpack maps, and exist from cluster version 9 on. `replog.replica.rollout` has the rules.
"""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec

from replog.errors import MalformedMessage
from replog.storage.codec import SystemEntry
from replog.types import Index

_T = TypeVar("_T")
CODE_SWITCH: Final = bytes((SystemEntry.CODE_SWITCH,))
"""The prefix of a SYSTEM entry whose remainder is a `CodeSwitch`."""


class Hosts(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fingerprints that count as the version in force (`replog.replica.rollout.hosts`)."""

    files: tuple[str, ...] = ()
    """The files of which each host has its own."""
    fingerprints: dict[str, str] = {}
    """The fingerprint of each member that runs this version. It is empty if `files` is."""
    previous: tuple[str, ...] = ()
    """The fingerprints of the version before."""
    shared_files: tuple[str, ...] = ()
    """The files that a majority has shared while another voter differed.

    They are deployed like code, so three different ones are three releases, and not three hosts.
    """


_NO_HOSTS: Final = Hosts()
"""Fields with this very object are not encoded, as is required before cluster version 14."""


class CodeRecord(msgspec.Struct, kw_only=True, omit_defaults=True):
    """Which code is in force at a state's index, and whether other code has built that state.

    It is stored with the state, so a provisional state stays so across restarts and transfers.
    """

    version: str = ""
    """The code version in force. It is empty if the log has not recorded one."""
    since: Index = 0
    """The index of the entry that has recorded `version` most recently."""
    unverified_from: Index = 0
    """The latest `CodeSwitch.unverified_from` that was not 0."""
    provisional_from: Index = 0
    """The first entry that other code has applied and no digest has confirmed; 0 for none."""
    needed_version: str = ""
    """The code version that was in force at `provisional_from`."""
    differs_at: Index = 0
    """An index at which the provisional state is known to be wrong; 0 for none."""
    is_incomparable: bool = False
    """A switch could neither confirm nor contradict the provisional state."""
    hosts: Hosts = _NO_HOSTS

    def set_provisional_from(self, index: Index) -> None:
        if index != self.provisional_from:
            self.provisional_from, self.needed_version = index, self.version if index else ""

    def put_in_force(self, switch: CodeSwitch, index: Index) -> None:
        self.version, self.hosts, self.since = switch.version, switch.hosts, index
        self.unverified_from = switch.unverified_from or self.unverified_from

    def note_difference(self, index: Index) -> None:
        """The provisional state is known to be wrong at `index`."""
        self.differs_at = index

    def note_incomparable(self) -> None:
        self.is_incomparable = True

    def forget_differences(self) -> None:
        self.differs_at, self.is_incomparable = 0, False

    def pack(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def unpack(cls, packed: object) -> CodeRecord:
        """Return an empty record unless `packed` is bytes. Raises `MalformedMessage`."""
        return _decode(packed, cls) if isinstance(packed, bytes) else cls()


class CodeSwitch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Puts a code version in force, and describes the leader's state directly before this entry."""

    version: str
    tally: bytes = b""
    parts: dict[str, int] | None = None
    """A digest of the whole state. It is None if none was needed, and empty if none is possible."""
    is_adopted: bool = False
    """The leader's state replaces any other, even one that the code in force has built."""
    is_accepted: bool = False
    """An operator has chosen that state."""
    unverified_from: Index = 0
    """The first command that may have been acknowledged with another outcome; 0 for none."""
    drops_results: bool = False
    """The adopted results may show fields that the next schema switch resets, so no retry gets one.

    It is set from cluster version 14 on.
    """
    hosts: Hosts = _NO_HOSTS

    def encode(self) -> bytes:
        return CODE_SWITCH + msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, payload: bytes) -> CodeSwitch:
        """Raises `MalformedMessage`."""
        return _decode(payload[len(CODE_SWITCH) :], cls)


def _decode(data: bytes, kind: type[_T]) -> _T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise MalformedMessage(f"record of the code version: {error}") from None
