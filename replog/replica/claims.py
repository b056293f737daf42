"""What a node tells a peer about its data: in every handshake, and when it starts to lead."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from replog.cluster_version import VERSION_2
from replog.history import NO_STAMP, Fence, History, Name, Number, Stamp, Timeline
from replog.storage.process_runs import NO_RUN, Run
from replog.types import EntryId, NodeId

SAMPLE_ENTRIES_MAX: Final = 8
ADDRESS_CHARACTERS_MAX: Final = 300
Address = Annotated[str, Meta(max_length=ADDRESS_CHARACTERS_MAX)]


class Sample(NamedTuple):
    """The checksums of consecutive entries of one term, from `last` backwards."""

    last: Stamp
    checksums: Annotated[tuple[Number, ...], Meta(max_length=SAMPLE_ENTRIES_MAX)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Attestation:
    """What a member without a leader tells a node whose directory is not the recorded one."""

    incarnation: int
    """The member's own, or the one that it has lost with its hard state."""
    term: Number
    next_index: Number
    """Beyond its log, and at least the last entry that it may have lost."""
    run: Number
    """The number of the latest run of that node that it knows."""
    members: tuple[NodeId, ...]
    voters: tuple[NodeId, ...] = ()
    """Empty unless the member has its recorded directory, and has lost no entry."""
    replaced: tuple[tuple[NodeId, int], ...] = ()
    """The members that have lost data, each with the incarnation that answers at its address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """A node's statement about its data directory. It may be outdated when it is read."""

    node: NodeId
    incarnation: Number
    run: Run = NO_RUN
    version_max: int = VERSION_2
    """The newest cluster version that it supports."""
    term: Number = 0
    is_leader: bool = False
    """It leads `term`."""
    has_leader: bool = False

    is_blank: bool = False
    """It has no log and no history, so it can join any."""
    has_data: bool = False
    """It has or had a log, even if that is corrupt."""
    listed_by: Name = ""
    """As in `HistoryRecord`."""
    history: History | None = None
    is_bound: bool = False
    """`history` is in its hard state, and final. That needs cluster version 5."""
    epoch: Number = 0
    origin: Annotated[str, Meta(max_length=200)] = ""
    """As in `Membership`."""
    fence: Fence | None = None

    timeline: Timeline = field(default_factory=Timeline)
    committed: Stamp = NO_STAMP
    """The latest entry that it knows to be committed, by `term` at the latest. It may lack it."""
    written: Stamp = NO_STAMP
    """No later entry in its log is a client's command."""
    promised_index: Number = 0
    """The highest index that it holds or may have acknowledged."""
    may_have_lost_entries: bool = False
    samples: Annotated[tuple[Sample, ...], Meta(max_length=4)] = ()
    """Samples of log entries that the receiver probably has."""

    recorded_at: EntryId = EntryId(0, 0)  # noqa: RUF009 - immutable
    """Its last committed entry, if the membership there records its incarnation."""
    known: Annotated[tuple[int, ...], Meta(max_length=1024)] = ()
    """The incarnations of present and former members."""
    records: Number = 0
    """The incarnation that it knows the receiver by, as a member; 0 if it knows none."""
    records_address: Address = ""
    """The address of that member."""
    refused_run: Run | None = None
    """The receiver's run that it has refused as rolled back. That node may never dial this one."""
    testimony: Attestation | None = None
    """The field's name is part of the wire format."""
    addresses: Annotated[tuple[tuple[NodeId, Address], ...], Meta(max_length=1024)] = ()
    """Where it reaches its members, and where it runs itself."""
    is_duplicate: bool = False
    """A member has told it that it is a copy. That member may have restarted and forgotten it."""
