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
MACHINE_KINDS = {
    "readdress": "restart the members at new addresses; from then on, every member starts with the right seeds",
    "move": "as readdress, but with file-level copies of their directories, which nobody confirms",
    "clone": "start images of the members' disks at other addresses, while the cluster is idle",
    "drill": "as clone, but the images are a round old, and their seeds name each other",
    "recover-copy": "start an image of each member's disk at another address, after `replog recover`",
    "join-copy": "start empty nodes with these ids at other addresses, with the copies as seeds",
    "replace": "one at a time, destroy each member, and then let a node with a new id and address join",
    "replace-id": "as replace, but the new node has the old one's id",
    "replace-address": "as replace, but the new node has the old one's address",
    "overlap": "as replace, but the new node starts before the old one is destroyed",
    "blue-green": "start a standby for each member, and a round later stop the members gracefully and together",
    "reboot": "stop the nodes gracefully and together, and start them again",
}
"""What operators do to healthy machines. Copies keep running until the end of the sequence."""
SAMPLED_MACHINE_KINDS = {
    "copy": "as clone, but with file-level copies",
    "new-cluster": "as recover-copy, but with `--as-new-cluster`",
    "replace-both": "as replace, but the new node has the old one's id and address",
    "overlap-id": "as overlap, but the new node has the old one's id",
}
SAMPLED_KINDS = {
    "rewind": "restart the nodes with the first image of their disks",
    "shorten": "as truncate, but the applied mark remains",
    "flip": "restart the nodes with a flipped bit in the last write",
    "snapshot": "take a snapshot on the nodes",
    "strand": "as partition, but each leader among the nodes then appends entries that it may never commit",
}
"""Variants that are left out of the enumeration, to keep it small."""
ALL_KINDS = KINDS | MACHINE_KINDS | SAMPLED_KINDS | SAMPLED_MACHINE_KINDS


class Family(NamedTuple):
    """The kinds of steps that a search combines."""

    enumerated: tuple[str, ...]
    sampled: tuple[str, ...]


FAMILIES = {
    "disks": Family((*KINDS,), (*KINDS, *SAMPLED_KINDS)),
    "machines": Family(
        ("crash", "start", "partition", "heal", *MACHINE_KINDS),
        ("crash", "start", "partition", "heal", "wipe", "snapshot", *MACHINE_KINDS, *SAMPLED_MACHINE_KINDS),
    ),
    "all": Family((*KINDS, *MACHINE_KINDS), (*ALL_KINDS,)),
}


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
            if step.kind not in ALL_KINDS:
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
