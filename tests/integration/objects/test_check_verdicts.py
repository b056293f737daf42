"""The verdict of `replog check`, compared with what nodes do with generated code and histories."""

import enum
from contextlib import suppress
from dataclasses import asdict, dataclass, field, make_dataclass, replace
from random import Random
from typing import Any

import pytest

import replog
from replog.errors import ApplicationOutdated, ReplogError
from replog.server.upgrade_check import check_directory, cluster_findings, trial_machine
from replog.testing.shell import run
from tests.support.sweeps import sweep
from tests.unit.objects.releases import Fleet


@dataclass(frozen=True)
class Design:
    """One release of an application. The commands have the same bodies in all of them."""

    roles: tuple[str, ...] = ("GUEST", "EDITOR", "ADMIN")
    rights: tuple[Any, ...] = ()
    """The type and the possible defaults of a field, if it exists yet."""
    default: int = 0
    level: Any = int | None
    total: Any = int
    amount: Any = int
    initial: int = 0
    attribute: str = "levels"
    is_declared: bool = True
    has_add: bool = True
    migration: Any = None


RIGHTS = [
    (int, 1, 2),
    (tuple[str, ...], ("read",), ("read", "write")),
    (list[str] | None, None, list),
    (dict[str, int], dict, lambda: {"quota": 1}),
]
CHANGES = {
    "nothing": {},
    "append a member": {"roles": ("GUEST", "EDITOR", "ADMIN", "OWNER")},
    "insert a member": {"roles": ("GUEST", "OWNER", "EDITOR", "ADMIN")},
    "delete a member": {"roles": ("GUEST", "ADMIN")},
    "delete the last member": {"roles": ("GUEST", "EDITOR")},
    "change a default": {"default": 1},
    "narrow": {"level": int},
    "widen": {"total": float},
    "widen a parameter": {"amount": float},
    "change an initial value": {"initial": 5},
    "rename": {"attribute": "marks"},
    "rename silently": {"attribute": "marks", "is_declared": False},
    "remove a command": {"has_add": False},
    "migrate": {"migration": lambda self: [1 / (self.total - 2)]},
}


def release(design):
    role, fields = enum.Enum("Role", design.roles), []
    if design.rights:
        hint, default = design.rights[0], design.rights[1 + design.default]
        fields = [("rights", hint, field(default_factory=default) if callable(default) else default)]
    user = make_dataclass("User", [("role", role), *fields])

    class App(replog.Replicated):
        __annotations__ = {"users": list[user], "total": design.total, design.attribute: list[design.level]}

        def __init__(self) -> None:
            self.users, self.total = [], design.initial
            setattr(self, design.attribute, [])

        @replog.command
        def enrol(self, given: role) -> None:
            self.users.append(user(given))

        @replog.command
        def mark(self, level: int) -> None:
            getattr(self, design.attribute).append(level or None)

        if design.has_add:

            @replog.command
            def add(self, amount: design.amount) -> None:
                self.total += amount

        if design.migration:

            @replog.migration(2)
            def migrate(self) -> None:
                design.migration(self)

        def contents(self):
            users = [{**asdict(each), "role": each.role.name} for each in self.users]
            return users, self.total, list(getattr(self, design.attribute))

    if design.attribute != "levels" and design.is_declared:
        replog.renamed_from(**{design.attribute: "levels"})(App)
    if not design.has_add:
        replog.removed("add")(App)
    App.Role = role
    return App


async def use(fleet, app, random):
    for _ in range(random.randrange(5)):
        calls = [(app().enrol, random.choice(list(app.Role))), (app().mark, random.randrange(3)), (app().add, 1)]
        await fleet.nodes["n1"].call(*random.choice(calls))
    await fleet.advance(0.5)
    for node in fleet.nodes.values():
        if random.random() < 0.4:
            await node.take_snapshot()


def copy_directory(disk, target):
    for path in disk.paths():
        file, copy = disk.open(path), target / path.removeprefix("data/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(file.pread(file.size(), 0))
    return str(target)


def errors(findings):
    return [each.message for each in findings if each.is_error]


async def keeps_its_data(fleet, app, before):
    """Whether the nodes, upgraded one at a time, all run `app` on the same contents.

    A node that has needed a peer's snapshot would have stopped without that peer.
    """
    with suppress(ApplicationOutdated):
        await fleet.deploy(app)
        with suppress(ReplogError):
            for node in fleet.nodes.values():
                await node.take_snapshot()
            return all(
                node.state_machine.own_objects[0].contents() == before
                and not node.status().divergences
                and node.state_machine.versions.state_versions["App"] == 1 + hasattr(app, "migrate")
                for node in fleet.nodes.values()
            )
    return False


@pytest.mark.long
@pytest.mark.parametrize("seed", sweep(range(10 * len(CHANGES)), in_ci=2 * len(CHANGES)))
def test_the_check_passes_only_if_every_node_keeps_running_with_its_data(seed, tmp_path):
    random = Random(seed)
    names = [list(CHANGES)[seed % len(CHANGES)], *random.sample(list(CHANGES), random.random() < 0.3)]
    old = Design(rights=random.choice(RIGHTS))
    history = [release(each) for each in random.choice([[old], [Design(), old]])]
    new = release(replace(old, **{key: value for name in names for key, value in CHANGES[name].items()}))

    async def main():
        async with Fleet(history[0], count=2) as fleet:
            await fleet.leader()
            for app in history:
                if app is not history[0]:
                    await fleet.deploy(app)
                await use(fleet, app, random)
            machine = fleet.nodes["n1"].state_machine
            of_cluster = errors(cluster_findings(trial_machine(new()), machine.versions))
            directories = [copy_directory(disk, tmp_path / name) for name, disk in fleet.disks.items()]
            of_nodes = [error for each in directories for error in errors(check_directory(trial_machine(new()), each))]
            return of_cluster, of_nodes, await keeps_its_data(fleet, new, machine.own_objects[0].contents())

    of_cluster, of_nodes, is_safe = run(main(), seed=seed)

    if not is_safe:
        assert of_nodes, names
        assert of_cluster or {"migrate", "widen a parameter"} & set(names), names  # these need a replay
    elif not {"change a default", "delete a member"} & set(names):  # these depend on what the commands do
        assert not of_nodes, names
