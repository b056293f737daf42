"""`ObjectHost`: knows which instance stands for which object, and which rules run their methods."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from threading import get_ident
from typing import Any

from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.hosted import Executor, Hosted
from replog.objects.old_rules.executor import Machine, OldRules
from replog.objects.old_rules.shadow import ScratchCopies
from replog.objects.replicated import Applying, Replicated
from replog.objects.transactions.executor import EffectLog, Transactions


class ObjectHost:
    def __init__(self, machine: Machine, effects: EffectLog) -> None:
        self.machine: Applying = machine
        self.old_rules = OldRules(machine)
        self.transactions = Transactions(effects)
        self.executor: Executor = self.old_rules
        """One of those two. Every log begins under the old rules."""
        self.router = self.old_rules.router
        self._machine = machine
        self._by_instance: dict[int, ObjectLineage] = {}

    def select_executor(self, objects: Sequence[Hosted], *, runs_transactions: bool) -> bool:
        """Give all classes of all objects to that executor. Return whether that was news.

        If so, `set_objects` must follow.
        """
        if runs_transactions == (self.executor is self.transactions):
            return False
        if runs_transactions:
            self.old_rules.set_shadowed([])
            self.transactions.take_over(objects)
            self.executor = self.transactions
        else:
            self.transactions.hand_back(objects)
            self.old_rules.set_shadowed(objects)
            self.executor = self.old_rules
        return True

    def set_objects(self, lineages: Iterable[ObjectLineage]) -> None:
        """Call this between steps, whenever another class has come to hold an object's state."""
        routes = [(instance, each) for each in lineages for instance in each.instances()]
        self._by_instance = {id(instance): each for instance, each in routes}
        if self.executor is self.transactions:
            self.transactions.direct((instance, each.active.hosted) for instance, each in routes)
        self.old_rules.set_routes((instance, each.active.hosted) for instance, each in routes)

    def isolate(self, function: Callable[[], Any]) -> Any:
        if self.machine.thread != get_ident():
            return function()  # the objects refuse its commands
        return self.router.repeat(ScratchCopies(lambda it: self._by_instance[id(it)].active.hosted.view()), function)

    def recorded_copy(self, instance: Replicated) -> Replicated:
        lineage, versions = self._by_instance[id(instance)], self._machine.versions
        stored = versions.stored(lineage.names)
        attributes = lineage.migrated(stored, stored.version, keeps_ints=versions.rules.keeps_ints)[1] if stored else {}
        return lineage.active.detached(attributes)
