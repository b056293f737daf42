"""Nondeterminism is caught early, and stays caught."""

import importlib
import itertools
import random
import sys
import time
import uuid
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime

import pytest

import replog
from replog.cluster_version import VERSION_9, VERSION_10
from replog.testing import StateMachineFault, check_upgrade, cluster
from tests.integration.objects.single_node import alone_in
from tests.unit.objects.samples import alone, apply

pytestmark = pytest.mark.slow


@dataclass
class User:
    id: uuid.UUID = field(default_factory=uuid.uuid4)
    visits: int = 0


class Users(replog.Replicated):
    def __init__(self, size: int = 0) -> None:
        self.users: dict[str, User] = {str(each): User(uuid.UUID(int=each)) for each in range(size)}
        self.log: list[uuid.UUID] = []

    @replog.command
    def register(self, name: str, is_random: bool = True) -> None:
        self.users[name] = User() if is_random else User(uuid.UUID(int=0))
        self.log.append(self.users[name].id)

    @replog.command
    def fail(self, name: str) -> None:
        self.users[name].visits += 1
        self.register("junk")
        raise ValueError("no")


class FixedUsers(Users):
    @replog.command
    def register(self, name: str, is_random: bool = True) -> None:
        self.users[name] = User(replog.uuid4())


def hosted(users, version=VERSION_10):
    machine = alone(users)
    machine.set_cluster_version(version)
    return users, machine


@pytest.mark.parametrize("size", [0, 2_000])
def test_a_command_stays_refused_and_the_error_names_the_replacement(size):
    users, machine = hosted(Users(size))

    for number in range(120):
        refusal = apply(machine, users.register, f"user{number}")
        assert (refusal.kind, "replog.uuid4()" in refusal.message) == ("TypeError", True)

    assert len(users.users) == size


def test_an_older_log_replays_with_its_eleventh_call_accepted():
    users, machine = hosted(Users(), VERSION_9)

    assert [apply(machine, users.register, "ann") is None for _ in range(11)] == [False] * 10 + [True]


def test_a_cluster_refuses_only_the_calls_that_vary_and_a_replay_does_the_same():
    stub = Users()
    with cluster(Users) as nodes:
        for name in ("ann", "bob"):
            with pytest.raises(TypeError, match="does not do the same on every node"):
                nodes.call(stub.register, "carl")
            nodes.call(stub.register, name, False)
            nodes.restart("n1")
            nodes.advance(2)

        assert [list(node.state_machine.own_objects[0].users) for node in nodes.nodes.values()] == [["ann", "bob"]] * 3


def test_a_rollback_keeps_the_values_that_have_escaped_the_checks(caplog):
    users, machine = hosted(Users())
    for number in range(15):
        assert apply(machine, users.register, str(number), number >= 10) is None
    acknowledged = repr(vars(users))

    for _ in range(2):
        assert apply(machine, users.fail, "12").kind == "ValueError"
        assert repr(vars(users)) == acknowledged

    assert "replog.uuid4()" in caplog.text


@pytest.mark.parametrize(
    "read",
    [date.today, lambda: datetime.now(UTC).year, lambda: datetime.now(UTC).hour, lambda: time.time() // 86_400],
)
@pytest.mark.parametrize("is_initial", [False, True])
def test_a_test_cluster_exposes_a_coarse_clock(read, is_initial):
    class Members(replog.Replicated):
        def __init__(self) -> None:
            self.since = str(is_initial and read())

        @replog.command
        def join(self) -> None:
            self.since += str(is_initial or read())

    real = time.time, vars(datetime)["now"]
    error, culprit = (StateMachineFault, "since") if is_initial else (TypeError, "join")
    with pytest.raises(error, match=rf"Members\.{culprit}.*replog\.now"), cluster(Members) as nodes:
        nodes.call(Members().join)

    assert (time.time, vars(datetime)["now"]) == real


def release(*fields, migrate=None):
    record = make_dataclass("Record", [("name", str), *fields])

    class Book(replog.Replicated):
        records: list[record]

        def __init__(self) -> None:
            self.records = []

        @replog.command
        def add(self, name: str) -> None:
            self.records.append(record(name))

        if migrate:

            @replog.migration(2)
            def rename(self) -> None:
                self.records[0].name = str(migrate())

    return Book()


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    (members, config), book = alone_in(tmp_path_factory.mktemp("n1")), release()
    with replog.blocking.Node(members, config, book) as node:
        node.call(book.add, "ann")
    return config.data_dir


@pytest.mark.parametrize("in_migration", [False, True])
@pytest.mark.parametrize(
    "make", [uuid.uuid4, date.today, random.random, itertools.count().__next__, replog.uuid4, replog.now]
)
def test_the_check_reports_values_that_would_differ_between_the_nodes(directory, make, in_migration):
    added = "extra", type(make()), field(default_factory=make)
    book = release(migrate=make) if in_migration else release(added)

    if make in (replog.uuid4, replog.now):
        assert not check_upgrade(book, data_dir=directory)
    else:
        with pytest.raises(replog.errors.IncompatibleSchema, match=r"(migration of|added field) Book.*replog\.now"):
            check_upgrade(book, data_dir=directory)


class Founded(replog.Replicated):
    def __init__(self) -> None:
        self.created: str = replog.now().isoformat()

    @replog.command
    def touch(self) -> None: ...


def test_a_node_refuses_a_constructor_that_uses_a_local_value(tmp_path):
    with pytest.raises(replog.errors.WrongClass, match=r"Founded\.__init__ uses .* in a command or a migration"):
        replog.blocking.Node(*alone_in(tmp_path), Founded()).start()


def test_the_check_refuses_a_constructor_that_uses_a_local_value(directory):
    class Book(type(release())):
        def __init__(self) -> None:
            super().__init__()
            self.id: uuid.UUID = replog.uuid4()

    with pytest.raises(replog.errors.WrongClass, match=r"Book\.__init__ uses"):
        check_upgrade(Book(), data_dir=directory)


@pytest.mark.parametrize(
    ("default", "varies"),
    [
        ("str(datetime.datetime.now())", True),
        ("replog.now().isoformat()", True),
        ("field(default=uuid4().hex)", True),
        ("STARTED", True),
        ("str(datetime.date(2020, 1, 1))", False),
        ("field(default_factory=lambda: replog.uuid4().hex)", False),
    ],
)
def test_the_check_reports_a_default_that_was_computed_at_import(directory, tmp_path, monkeypatch, default, varies):
    (tmp_path / "imported_book.py").write_text(
        "import datetime, replog\nfrom dataclasses import dataclass, field\nfrom uuid import uuid4\n"
        "STARTED = str(datetime.date.today())\n"
        f"@dataclass\nclass Record:\n name: str\n extra: str = {default}\n"
        "class Book(replog.Replicated):\n def __init__(self): self.records: list[Record] = []\n"
        " @replog.command\n def add(self, name: str) -> None: self.records.append(Record(name))\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "imported_book", raising=False)
    book = importlib.import_module("imported_book").Book()

    if varies:
        with pytest.raises(replog.errors.IncompatibleSchema, match=r"added field Book.*extra.*default_factory"):
            check_upgrade(book, data_dir=directory)
    else:
        assert not check_upgrade(book, data_dir=directory)


def test_the_seed_of_a_test_cluster_determines_its_ids():
    def first_id(seed):
        with cluster(lambda: {"Users": FixedUsers()}, size=1, seed=seed) as nodes:
            nodes.call(Users().register, "ann")
            return nodes.nodes["n1"].state_machine.own_objects[0].users["ann"].id

    assert first_id(1) == first_id(1) != first_id(2)
