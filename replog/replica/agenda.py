"""Work that rare features have registered, so that no turn has to poll them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from replog.replica.effects import Effect
from replog.replica.inputs import Inputs

Job = Callable[[Inputs], Iterable[Effect]]
"""It runs once, with the inputs of that turn, and registers itself again if it has more to do."""


class Jobs(dict[Job, int]):
    """Each job with the tick at which it is due, in the order of their registration."""

    def add(self, job: Job, due_tick: int = 0) -> None:
        self[job] = due_tick

    def run(self, inputs: Inputs) -> Iterator[Effect]:
        for job in [job for job, due_tick in self.items() if due_tick <= inputs.now_ticks]:
            del self[job]
            yield from job(inputs)


class Agenda:
    def __init__(self) -> None:
        self.before_inputs = Jobs()
        """At the start of the next turn. They may drop messages from its inputs."""
        self.after_writes = Jobs()
        """When the core's log is the one on the disk. They make a turn due immediately."""
        self.on_tick = Jobs()
