"""The steps of a sequence, and their notation: `3: crash n1 n2, wipe n3`."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping
from itertools import chain, product
from typing import NamedTuple

KINDS = {
    "crash": "kill the nodes; they stay down",
    "start": "start nodes that are down",
    "wipe": "restart the nodes with empty disks",
    "rollback": "restart the nodes with the latest image of their disks that has other writes",
    "truncate": "restart the nodes with their logs cut off before the last write, and no applied mark",
    "corrupt": "restart the nodes with a flipped bit in the first entry of their logs",
    "partition": "cut the nodes off from the others, in place of any earlier partition",
    "heal": "end the partition",
    "grow": "start the nodes with empty disks and no initial members, and add them",
    "shrink": "remove the nodes, which keep running",
    "restore": "restart the nodes from the backup that was taken before the first step",
    "recover": "restart each node as a cluster of its own, as `replog recover` does",
}
SAMPLED_KINDS = {
    "rewind": "restart the nodes with the first image of their disks",
    "shorten": "as truncate, but the applied mark remains",
    "flip": "restart the nodes with a flipped bit in the last write",
    "snapshot": "take a snapshot on the nodes",
    "strand": "as partition, but each leader among the nodes then appends entries that it may never commit",
}
"""Variants that are left out of the enumeration, to keep it small."""


class Step(NamedTuple):
    kind: str
    nodes: tuple[str, ...] = ()

    def __str__(self) -> str:
        return " ".join((self.kind, *self.nodes))


class Sequence(NamedTuple):
    size: int
    """The number of initial members. n1 leads before the first step."""
    steps: tuple[Step, ...] = ()
    seed: int = 0

    def __str__(self) -> str:
        seed = f"/{self.seed}" if self.seed else ""
        return f"{self.size}{seed}: {', '.join(map(str, self.steps))}"

    @classmethod
    def parse(cls, text: str) -> Sequence:
        """The inverse of `str`. Raises `ValueError`."""
        head, _, tail = text.partition(":")
        size, _, seed = head.partition("/")
        steps = tuple(Step(words[0], tuple(words[1:])) for part in tail.split(",") if (words := part.split()))
        for step in steps:
            if step.kind not in KINDS | SAMPLED_KINDS:
                raise ValueError(f"unknown step {step.kind}")
        return cls(int(size), steps, int(seed or 0))

    def then(self, step: Step) -> Sequence:
        return self._replace(steps=(*self.steps, step))


def subsets(classes: Mapping[str, Hashable]) -> Iterator[tuple[str, ...]]:
    """The non-empty subsets of the nodes, up to an exchange of nodes of the same class."""
    groups: dict[Hashable, list[str]] = {}
    for name, kind in classes.items():
        groups.setdefault(kind, []).append(name)
    prefixes = [[group[:count] for count in range(len(group) + 1)] for group in groups.values()]
    found = (tuple(sorted(chain(*parts))) for parts in product(*prefixes))
    return iter(sorted(filter(None, found), key=lambda nodes: (len(nodes), nodes)))
