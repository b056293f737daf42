"""`EmbeddedAccess`: the methods for replicated objects on a node that may host them itself."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from replog.client.object_access import ObjectAccess
from replog.service import Service
from replog.service.check import wrong_service
from replog.service.hosted_objects import HostedObjects
from replog.statemachine import StateMachine
from replog.statemachine.kinds import MachineKind

if TYPE_CHECKING:
    from replog.objects.machine import Objects as Objects
    from replog.objects.replicated import Replicated as Replicated


def as_state_machine(hosted: StateMachine | Objects) -> StateMachine:
    if isinstance(hosted, StateMachine):
        return hosted
    from replog.objects.machine import ObjectMachine  # a plain state machine does not load them

    return ObjectMachine(hosted)


class EmbeddedAccess(ObjectAccess):
    _replog_objects_ready = False
    _resends_after_timeout = True

    @abstractmethod
    def _replog_service(self) -> Service: ...

    @abstractmethod
    def _replog_check_running(self) -> None: ...

    @cached_property
    def _replog_objects(self) -> HostedObjects | None:
        return service if isinstance(service := self._replog_service(), HostedObjects) else None

    def _replog_running_objects(self) -> HostedObjects:
        self._replog_check_running()
        if self._replog_objects is None:
            raise wrong_service(MachineKind.OBJECTS, self._replog_machine_kinds())
        return self._replog_objects

    def _replog_in_older_words(self, call: bytes) -> bytes | None:
        return self._replog_objects.machine.in_older_words(call) if self._replog_objects is not None else None

    async def _replog_before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None:
        self._replog_objects_ready = await self._replog_running_objects().until_announced(timeout, waits=not reads)

    def _own_objects(self) -> Sequence[Replicated] | None:
        return self._replog_objects.machine.own_objects if self._replog_objects is not None else None
