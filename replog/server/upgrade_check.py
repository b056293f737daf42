"""Compares new application code with a running cluster or a data directory, changing neither."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from copy import deepcopy
from functools import partial
from io import BytesIO
from typing import Any, BinaryIO, Final

import msgspec

from replog import wal
from replog.client.client import ReplogClient
from replog.cluster_version import NEWEST_VERSION
from replog.errors import (
    ApplicationOutdated,
    ConfigError,
    IncompatibleSchema,
    LocalFailure,
    QueryFailed,
    ReplayDiverged,
    SnapshotCorrupt,
    StateMachineFailed,
    UnknownCall,
)
from replog.filesystem import OS_FILE_SYSTEM, join
from replog.node.code_version import identify_code
from replog.objects import moments
from replog.objects.binding import name_in_cluster, named
from replog.objects.calls import EXACT, encode, tag_of
from replog.objects.encoding.conversion import Keeps, if_rounded, never
from replog.objects.encoding.schema import differences, widens
from replog.objects.evolution import remedies
from replog.objects.evolution.compatibility import Trial, UpgradeFinding
from replog.objects.evolution.history import absent, declared_removals
from replog.objects.evolution.migration_losses import lost_attributes
from replog.objects.evolution.repeatability import varying_defaults, varying_migrations
from replog.objects.evolution.versions import VERSIONS_QUERY, Announcement, Tag, Versions, name_of, object_of
from replog.objects.machine import ObjectMachine, Objects
from replog.objects.replicated import Replicated
from replog.objects.snapshot import Snapshot, decode_snapshot, discarded
from replog.replica.application import Application
from replog.replica.application.code_change import OwnCode
from replog.replica.apply import Applier
from replog.replica.audit.replay import Replay
from replog.replica.log.entries import EntrySource
from replog.replica.preview import preview_log
from replog.security.discovery import Tls
from replog.server.running import is_running
from replog.statemachine import StateMachine
from replog.storage import hard_state
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec
from replog.storage.outcomes import Mark, OutcomesFile
from replog.storage.snapshots import files
from replog.storage.snapshots.format import snapshot_name
from replog.storage.snapshots.store import newest_usable
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.system.shifted_clocks import DISTANT_SECONDS, shifted_clocks
from replog.text.escaping import readable
from replog.types import INDEX_MAX, CommandError, EntryFrames, Index, Membership, Term, Time

_FS: Final = OS_FILE_SYSTEM
_UNRECORDED: Final = (
    "no schema is recorded yet, because cluster version 4 is not in force; only the snapshot and the logged calls were"
    " checked, so check a node that has a snapshot"
)

_DEPLOYABLE: Final = (
    "If that is intended, a clean restart of each node deploys it, and keeps the acknowledged results. Types and"
    " migrations are checked against those results only if `replog snapshot take` has preceded the check"
)
_FAILURES_SHOWN: Final = 3
_DEPENDS_ON_DATA: Final = "This depends on the data, so check the data directory of each node instead"


class TrialMachine(ObjectMachine):
    """Notes what a start does. It keeps the schema of a state that it refuses, for the findings."""

    def __init__(self, objects: Objects) -> None:
        super().__init__(objects)
        self.trial = Trial()
        self.mistakes: dict[Tag, str] = {}
        """For each command, its first call that failed as if from a bug, and has no record."""
        self.failures: dict[tuple[Tag, str], str] = {}
        """The reason for each command and kind of error, since the replay last matched a record."""
        self.recorded_index: Index = 0
        self.restored: Snapshot | None = None
        self.code_label = ""
        """The setting `code_version` that this code will run with."""
        self.served_modules: Sequence[str] = ()
        """The modules that MACHINE names."""
        self.notes: list[str] = []
        """Changes of behaviour, which are no obstacle to the deployment."""
        self.discarded: list[str] = []
        """The stored objects, attributes and fields that this code declares as removed."""
        self.added: list[str] = []
        """The objects, attributes and fields of this code that the cluster does not store yet."""
        self.unknown_discards: list[str] = []
        """The paths in the setting `discard` that can confirm nothing."""
        self.advice: list[str] = []
        """The notes of `Code.advice`."""
        self.left_behind: list[str] = []
        """The stored attributes of previous classes from which the migrations take nothing."""

    def note_changes(self, versions: Versions) -> None:
        """Compare this code with what the cluster stores, for the notes of a check."""
        self.discarded = list(discarded(self.code, versions))
        self.added = list(_added(self, versions))
        self.advice = self.code.advice(versions)

    def restore(self, source: BinaryIO) -> None:
        body = source.read()
        self.restored = decode_snapshot(body)
        self.versions, self.trial.has_snapshot = self.restored.versions.copy(), True
        super().restore(BytesIO(body))

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        self.trial.has_replayed = True
        results = super().apply_batch(first_index, term, time, payloads)
        for index, (payload, result) in enumerate(zip(payloads, results, strict=True), first_index):
            if isinstance(result, CommandError) and result.kind != UnknownCall.__name__:
                tag = (tag_of(payload) or "").removesuffix(EXACT)
                reason = readable(result.cause) if result.cause is not None else result.message
                self.failures.setdefault((tag, result.kind), reason)
                if index > self.recorded_index and type(result) is CommandError:
                    self.mistakes.setdefault(tag, f"at index {index} fails with {result.kind}: {reason}")
        return results

    def advance(self, time: Time) -> None:
        self.trial.has_replayed |= any(each.advances for each in self.own_hosted)
        super().advance(time)

    def preview(
        self, announcements: Sequence[tuple[Index, bytes]], commands: Callable[[Index, Index | None], Iterable[bytes]]
    ) -> None:
        try:
            super().preview(announcements, commands)
        except IncompatibleSchema:
            for _, news in announcements:
                self.versions.announce(msgspec.msgpack.decode(news, type=Announcement))
            raise


def trial_machine(objects: StateMachine | Objects, *, keeps_objects: bool = True) -> TrialMachine:
    """A machine with copies of `objects`, which the caller can thus still give to a node.

    Without `keeps_objects`, it hosts the objects themselves, as a node does. Only then does a
    command from before cluster version 15 reach another object through a global variable.
    """
    if isinstance(objects, StateMachine):
        raise ConfigError("objects", type(objects).__name__, "replicated objects; a StateMachine has no schema")
    if not keeps_objects:
        return TrialMachine(objects)

    copies: dict[int, Any] = {}  # shared, so that references between the objects lead to the copies
    originals: dict[int, Replicated] = {}

    def copied(each: Any) -> Any:
        if not isinstance(each, Replicated) or (each._replog is not None and each._replog.is_hosted):
            return each  # the machine rejects it, or it is a declaration
        originals[id(copy := deepcopy(each, copies))] = each
        return named(name_in_cluster(each), copy, renamed_from=each._replog.former if each._replog else ())

    if isinstance(objects, Mapping):
        machine = TrialMachine({name: copied(each) for name, each in objects.items()})
    else:
        machine = TrialMachine(list(map(copied, objects)) if isinstance(objects, list | tuple) else copied(objects))
    for lineage in map(machine.code.lineages.__getitem__, map(name_in_cluster, machine.own_objects)):
        lineage.stand_ins.append(originals[id(lineage.newest.hosted.handle)])  # global variables still hold it
    machine._replog_route()
    return machine


async def check_cluster(
    machine: ObjectMachine, addresses: Sequence[str], *, cluster_id: str = "", tls: Tls = None, timeout: float = 10.0
) -> list[UpgradeFinding]:
    """Compare schemas, using one read. Raises `ConfigError`, and the errors of `query`."""
    async with ReplogClient(addresses, cluster_id=cluster_id, tls=tls, timeout=timeout) as client:
        try:
            versions = msgspec.msgpack.decode(await client.query(VERSIONS_QUERY), type=Versions)
        except (QueryFailed, msgspec.DecodeError) as error:
            allowed = "a cluster of replicated objects on this release; for an earlier one, check its data directory"
            raise ConfigError("cluster", ",".join(addresses), allowed) from error
    findings = cluster_findings(machine, versions)
    if isinstance(machine, TrialMachine):
        machine.unknown_discards = _unknown_discards(machine, versions)
        if not any(each.is_error for each in findings):
            machine.note_changes(versions)
    return findings


def cluster_findings(machine: ObjectMachine, versions: Versions) -> list[UpgradeFinding]:
    """Without the nodes' data, whatever could go wrong on one of them is an error."""
    at_best = machine.code.findings(versions, Trial(has_snapshot=True))
    varying = [*map(UpgradeFinding, varying_defaults(machine.code, versions))]
    return varying + [
        each if each in at_best else UpgradeFinding(f"{each.message}. {_DEPENDS_ON_DATA}")
        for each in machine.code.findings(versions)
    ]


def check_directory(machine: TrialMachine, directory: str) -> list[UpgradeFinding]:
    """Start on the data, and complete the upgrade, in memory. The directory's node may be running.

    Raises `ConfigError` or `StorageError` if the directory cannot be read.
    """
    if not hard_state.exists(_FS, directory):
        raise ConfigError("data directory", directory, "the data directory of a node, with a file hard_state")
    no_objects = ConfigError("data directory", directory, "that of a node with replicated objects")
    problems: list[str] = []
    versions = None
    machine.code.skips_unreadable_calls = machine.code.is_checked_as_rollback and is_running(directory)
    try:
        _replay(machine, directory)
        if not machine.versions.admitted:
            raise no_objects
        versions = machine.versions.copy()
        machine.note_changes(versions)
        problems += _lost_writes(machine)
        if machine.restored is not None:
            problems += _rounded(machine, machine.restored, if_rounded)
        is_unverified = machine.trial.has_replayed and not machine.recorded_index  # it may have rounded already
        problems += _rounded(machine, _take_snapshot(machine), _is_large if is_unverified else if_rounded)
        problems += (*varying_defaults(machine.code, versions), *varying_migrations(machine.code, versions))
        machine.left_behind = lost_attributes(machine.code, versions)
        _rehearse(machine)
    except SnapshotCorrupt as error:
        raise no_objects from error
    except (ApplicationOutdated, LocalFailure, StateMachineFailed) as error:
        problems += error.problems if isinstance(error, IncompatibleSchema) else [str(error)]
    versions = versions or machine.versions
    machine.unknown_discards = _unknown_discards(machine, versions)
    found = [*map(UpgradeFinding, problems), *machine.code.findings(versions, machine.trial)]
    if versions.admitted and not versions.schemas:
        found.append(UpgradeFinding(_UNRECORDED, is_error=False))
    return list(dict.fromkeys(found))


def _replay(machine: TrialMachine, directory: str) -> None:
    own_code = OwnCode(identity=identify_code(machine, machine.code_label, machine.served_modules))
    application, index = Application.quiet(machine, own_code), 0
    snapshots = join(directory, SNAPSHOT_DIRECTORY)
    meta = newest_usable(_FS, snapshots) if _FS.exists(snapshots) else None
    if meta is not None:
        index = meta.index
        with closing(_FS.open(join(snapshots, snapshot_name(meta.index, meta.term)))) as file:
            body = files.reader(file, files.read_header(file))
            application.loader.restore(index, body, cluster_version=meta.cluster_version)
    marks = OutcomesFile(_FS, directory).load()  # before the log, which a running node extends
    log = _LogTail(join(directory, WAL_DIRECTORY), index + 1)
    if log.last_index > index:
        preview_log(machine, log, index + 1, log.last_index)
        applier = Applier(application, log, index, Membership())
        replay = _TrialReplay(application, marks, index, machine, directory)
        machine.recorded_index = replay.last_index
        with shifted_clocks(lambda: DISTANT_SECONDS * (moments.current.source is not None)):
            try:
                applier.replay(log.last_index, replay)
            except IncompatibleSchema as error:
                raise IncompatibleSchema([remedies.in_replay(each) for each in error.problems]) from error


class _TrialReplay(Replay):
    """Notes other outcomes, and continues, if a rollout would keep the acknowledged ones.

    That takes a running node, whose clean stop saves its state, and another code version.
    """

    def __init__(
        self, application: Application, marks: Iterable[Mark], index: Index, machine: TrialMachine, directory: str
    ) -> None:
        super().__init__(application, marks, index)
        self._machine = machine
        self._directory = directory

    def at_stop(self, index: Index, time: Time) -> None:
        try:
            super().at_stop(index, time)
        except ReplayDiverged as error:
            if not (self._application.code.has_other_code and is_running(self._directory)):
                raise
            difference, failures = str(error).removesuffix(self.remedy), self._describe_failures(index)
            self._machine.notes.append(f"behaviour changes: {difference}{failures}{_DEPLOYABLE}")
            self._machine.recorded_index = INDEX_MAX  # later commands may fail as a consequence
            self.skip_to(INDEX_MAX)
        self._machine.failures.clear()

    def _describe_failures(self, index: Index) -> str:
        """A record covers many commands, so some of these may have failed with the old code too."""
        failures = self._machine.failures if self.outcomes_match_at < index else {}
        described = [f"{name_of(tag)} fails there with {kind}: {why:.200}" for (tag, kind), why in failures.items()]
        return f"With this code, {'; '.join(described[:_FAILURES_SHOWN])}. " if described else ""


def _added(machine: ObjectMachine, versions: Versions) -> Iterator[str]:
    for name, lineage in machine.code.lineages.items():
        if (stored := versions.stored(lineage.names)) is None:
            yield name
        elif stored.state is not None:
            found = differences(stored.state, lineage.holding(stored).schema.state, stored.name)
            yield from (each.path for each in found if each.kind in ("added", "required"))


def _unknown_discards(machine: ObjectMachine, versions: Versions) -> list[str]:
    """A member that already runs with the setting declares its paths as removed, so those count."""
    removed = {*versions.deleted, *(path for each in versions.schemas.values() for path in declared_removals(each))}
    paths = absent(machine.code.discard.keys() - removed, versions.states(), versions.renames)
    for schema in (*versions.schemas.values(), machine.code.schema):
        paths = absent(paths, {name: each.state for name, each in schema.objects.items()}, versions.renames)
    return paths


def _lost_writes(machine: TrialMachine) -> Iterator[str]:
    """An old log does not record whether a call has failed, so suspect the changed types."""
    versions = machine.versions
    for tag, failure in machine.mistakes.items():
        lineage = machine.code.by_any_name.get(object_of(tag))
        if lineage is None or (stored := versions.stored(lineage.names)) is None:
            continue
        has_new_signature = tag not in machine.commands and any(tag in each for each in versions.announced.values())
        if has_new_signature or stored.state not in (None, lineage.active.state):
            yield (
                f"with the changed types, the logged call of {name_of(tag)} {failure}. If it succeeded before, its"
                " write would be lost; first run `replog snapshot take` on each node"
            )


def _rounded(machine: ObjectMachine, snapshot: Snapshot, is_lost: Keeps) -> Iterator[str]:
    """The attributes in `snapshot` whose ints would change by a widening that is still pending."""
    for lineage in () if snapshot.versions.rules.keeps_ints else machine.code.lineages.values():
        then, now = snapshot.versions.stored(lineage.names), machine.versions.stored(lineage.names)
        if then and now and now.state and widens(lineage.active.schema.state, now.state):
            upgraded = partial(lineage.holding(then).upgraded, snapshot.objects.get(then.name, {}), then.state)
            plain, marked = upgraded(never), upgraded(is_lost)
            yield from (remedies.rounded(f"{now.name}.{name}") for name in plain if plain[name] != marked[name])


def _is_large(number: int) -> bool:
    return abs(number) >= 2**53


def _rehearse(machine: ObjectMachine) -> None:
    """Switch to this code's schema as a leader would, let all members agree, and take a snapshot.

    Raises `IncompatibleSchema`.
    """
    members = machine.versions.members
    commands, schemas = dict.fromkeys(members, machine.commands), dict.fromkeys(members, machine.code.schema)
    news = Announcement(members, commands, schemas, list(machine.code.lineages), cluster_version=NEWEST_VERSION)
    machine.set_cluster_version(NEWEST_VERSION)
    if machine._replog_is_switch_due():
        machine.announce(machine._replog_schema_switch(members[0], members, 0))
    machine.announce(encode(news))
    _take_snapshot(machine)


def _take_snapshot(machine: ObjectMachine) -> Snapshot:
    try:
        machine.snapshot().write(sink := BytesIO())
    except (TypeError, SnapshotCorrupt) as error:
        raise IncompatibleSchema([f"the state does not fit its annotations: {error}"]) from error
    return decode_snapshot(sink.getvalue())


class _LogTail(EntrySource):
    """The entries from `first` on, read without locking the log."""

    def __init__(self, path: str, first: Index) -> None:
        self._batches: list[EntryFrames] = []
        with wal.Reader(path, entry_bytes_max=DATA_BYTES_MAX) as reader:
            if reader.next_sequence > first:
                reader.seek(first)  # raises, because entries are missing
            while (frames := reader.read_batch()) is not None:
                if frames.next_sequence > first:
                    codec = EntryFrameCodec(frames.codec.length_encoding, frames.codec.checksum_type)
                    self._batches.append(codec.from_wal(frames))
        self.last_index = self._batches[-1].last_index if self._batches else 0

    def piece(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:  # noqa: ARG002 - all are in memory
        batch = next(each for each in self._batches if each.last_index >= first)
        return batch.slice(first, min(last, batch.last_index))
