"""Compares the kind of a starting node's state machine with the kind of its data.

The directory records its kind (`replog.storage.machine_kind`), and a start with that kind needs no
check. Without a record, as in an old or a restored directory, the formats of the data tell it.

A difference is not always a mistake. An application's class may wrap or replace a built-in one,
and a client of another kind may have put commands into the log, which then failed. So the start is
refused only if the log has commands, none of them is of the running kind, that kind has left no
state here, and one of these holds:

* The running class is built in, so it is known not to read the data of others.
* Every command failed when the running class rebuilt its state from the log.

Otherwise a class that has ignored the data is refused until an operator accepts it, and any other
difference only explains a start that has failed anyway.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from itertools import count, islice
from typing import Final

from replog.config import NodeConfig
from replog.errors import ReplayDiverged, ReplogError, SnapshotCorrupt
from replog.node.machine_kind.formats import kind_of_command, kinds_of_files, kinds_of_snapshot
from replog.replica.application import Application
from replog.replica.disk_state import StoredLog
from replog.replica.sessions.format import VERSIONS
from replog.statemachine.kinds import MachineKind, is_built_in_class, traits_of
from replog.storage.data_directory import data_directory_of
from replog.storage.interface import Storage
from replog.text.escaping import quote
from replog.types import EntryKind, Index

_READ_BYTES: Final = 1 << 16
_HOW_TO_START: Final = {
    MachineKind.KEY_VALUE: "`replog serve kv`, or pass KeyValueStore() or DiskKeyValueStore() to the Node",
    MachineKind.SQL_SERVICE: "`replog serve sql`, or pass SQLService() to the Node",
    MachineKind.EVENT_LOG: "`replog serve events`, or pass EventLogService() to the Node",
}
_HOW_TO_START_A_CLASS: Final = "`replog serve MODULE:CLASS`, or pass an instance of that class to the Node"


class KindCheck:
    """Create it before the state machine is opened. It writes only the record of the kind."""

    def __init__(self, storage: Storage, application: Application, config: NodeConfig) -> None:
        self._storage, self._application, self._config = storage, application, config
        self._found = storage.recovered
        self._class = type(application.state_machine)
        self._running = traits_of(self._class).kind
        self._is_built_in = is_built_in_class(self._class)
        """False for a subclass, which may have commands and snapshots of its own."""
        self._own_commands = MachineKind.CUSTOM if self._running is MachineKind.SQLITE else self._running
        self._directory = directory = data_directory_of(storage)
        self._recorded = MachineKind.__members__.get(directory._replog_machine_kind.load()) if directory else None
        self._is_unchanged = self._recorded is self._running
        self._known = self._recorded if self._is_unchanged or self._recorded is not MachineKind.CUSTOM else None
        """The recorded kind, unless that was a custom class, which may have wrapped any other."""
        self._files = kinds_of_files(directory.state_directory.path) if directory and not self._known else set()
        self._has_full_snapshot = self._found.snapshot is not None and not self._found.snapshot.is_checkpoint
        self._has_announcement = False
        """Whether replicated objects have announced their commands. `_scan` sets it."""

    # -- decisions --

    def before_restore(self) -> None:
        """Raise the error that a built-in state machine would meet later, before it writes."""
        if self._is_unchanged or not self._is_built_in:
            return
        if not self._commands or (stored := self._foreign_kind()) is None:
            return
        # The key-value store in memory leaves no state before its first snapshot. So it may have
        # run here after all, and have been sent nothing but invalid commands.
        if self._writers or self._running is not MachineKind.KEY_VALUE:
            raise (SnapshotCorrupt if self._has_full_snapshot else ReplayDiverged)(self._message(stored))

    def after_restore(self) -> None:
        """Finish the check, and record the running kind if the data is of that kind."""
        if self._is_unchanged:
            return
        is_taken_over = self._check_ignored_state()
        has_own_state = not self._found.snapshot or not self._writers or self._running in self._writers
        has_own_commands = all(kind is self._own_commands for _, kind in islice(self._scan(), 1))
        is_own = is_taken_over or (has_own_state and has_own_commands)
        # Otherwise this class may now add its data to that of another, so neither kind is certain.
        if self._directory is not None and (is_own or self._recorded):
            self._directory._replog_machine_kind.store(self._running.name if is_own else "")

    def _check_ignored_state(self) -> bool:
        """Whether the state machine has ignored the state of another kind, as an operator wants.

        Raises `ReplayDiverged` if no operator has accepted that.
        """
        if not self._may_ignore_data() or (stored := self._foreign_kind()) is None:
            return False
        is_in_memory = self._application.disk_machine is None  # so the rebuild has stored nothing
        if is_in_memory and 0 < self._commands.total() <= self._application.failures.by_hook.get("apply", (0, ""))[0]:
            raise ReplayDiverged(self._message(stored))
        if not self._commands and self._found.first_index == 1:
            return False
        if not self._application.start.previous_run.is_accepted():
            raise ReplayDiverged(
                f"{self._message(stored)}. To let {self._running_name} take this directory over without that data,"
                f" run `replog accept {quote(str(self._config.directory))}`"
            )
        return True

    def _may_ignore_data(self) -> bool:
        """False where a wrong class fails by itself, so that a wrapper's log is not scanned."""
        if self._is_built_in or self._running is MachineKind.SQLITE:
            return True
        if self._is_subclass or self._directory is None:
            return False
        if self._found.snapshot is None:  # the replay is checked against the outcomes, if any are recorded
            first_command = next((index for index, _ in self._scan()), 0)
            return all(mark.index < first_command for mark in self._directory._replog_outcomes.load())
        return self._found.snapshot.is_checkpoint and self._application.disk_machine is None

    def explain(self, failure: str) -> str:
        """The message for a start that has failed. It is `failure` if the kind is not the cause."""
        stored = self._stored_kind()
        if stored is None or stored is self._running or (stored is MachineKind.CUSTOM and self._is_subclass):
            return failure
        if self._is_built_in and not self._commands[self._own_commands]:
            return self._message(stored)
        if not (self._is_built_in or self._application.failures.by_hook or self._found.snapshot):
            # The class has accepted all commands, so it is probably a wrapper whose code changed.
            return f"{failure}. Or it is the {self._message(stored)}"
        if self._is_built_in and self._found.snapshot is not None and self._found.first_index == 1:
            failure += (
                ". A node without peers can replay its whole log instead: move `snapshots` and `outcomes` out of"
                f" {self._config.directory}, and start it again"
            )
        return f"{self._message(stored)}. If {self._running_name} is the right one: {failure}"

    def _message(self, stored: MachineKind) -> str:
        return (
            f"wrong kind of state machine: {self._config.directory} holds the data of {stored.value}, but the node was"
            f" started with {self._running_name}. No data was changed. Start it as before, with"
            f" {_HOW_TO_START.get(stored, _HOW_TO_START_A_CLASS)}; another state machine needs its own data directory"
        )

    @property
    def _running_name(self) -> str:
        return self._running.value if self._is_built_in else f"the class {self._class.__name__}"

    @property
    def _is_subclass(self) -> bool:
        return not self._is_built_in and self._own_commands is not MachineKind.CUSTOM

    # -- evidence --

    def _foreign_kind(self) -> MachineKind | None:
        """The kind of the data, if nothing suggests that the running kind has any data here."""
        if self._commands[self._own_commands] or self._running in self._writers:
            return None
        return self._stored_kind()

    def _stored_kind(self) -> MachineKind | None:
        """The most likely kind. Without a snapshot, files may be left from a mistaken start."""
        if self._is_unchanged:
            return self._running
        if len(self._writers) == 1 and self._found.snapshot is not None:
            return next(iter(self._writers))
        if self._known is not None and self._commands and not self._commands[self._own_commands]:
            return self._known
        kinds = [self._own_commands, *(kind for kind, _ in self._commands.most_common(1))]
        kind = next((each for each in kinds if self._commands[each]), None)
        return MachineKind.SQLITE if kind is MachineKind.CUSTOM and MachineKind.SQLITE in self._writers else kind

    @cached_property
    def _writers(self) -> set[MachineKind]:
        """The kinds that may have written this node's state. Clients cannot influence that."""
        if self._known is not None:
            return {self._known}
        if self._found.snapshot is not None and self._has_full_snapshot:
            with suppress(ReplogError, OSError), self._storage.open_snapshot(self._found.snapshot) as body:
                return kinds_of_snapshot(body)
            return {self._running}  # the restore reports an unreadable snapshot
        has_objects = bool(self._commands) and self._has_announcement
        return self._files | {MachineKind.OBJECTS} if has_objects else self._files

    @cached_property
    def _commands(self) -> Counter[MachineKind]:
        """The log's commands by kind, up to the first one of the running kind."""
        counts: Counter[MachineKind] = Counter()
        for _, kind in self._scan():
            counts[kind] += 1
            if kind is self._own_commands:
                break
        return counts

    def _scan(self) -> Iterator[tuple[Index, MachineKind]]:
        """The index and the kind of each command in the log."""
        first, last = self._found.first_index, self._found.last_index
        try:
            for frames in StoredLog(self._storage).fetch(first, last, _READ_BYTES):
                for index, kind, payload in zip(count(frames.first_index), frames.kinds, frames.payloads):
                    self._has_announcement |= kind == EntryKind.SYSTEM and payload.startswith(VERSIONS)
                    if kind in (EntryKind.COMMAND, EntryKind.FORMAT_1_COMMAND):
                        yield index, kind_of_command(payload)
        except (ReplogError, OSError):
            yield last, self._own_commands  # the entries that await a repair may be of the running kind
