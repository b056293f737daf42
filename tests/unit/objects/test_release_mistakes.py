"""Code neither continues on a deleted value, nor skips or repeats a migration."""

from dataclasses import make_dataclass
from io import BytesIO
from types import FunctionType

import pytest

import replog
from replog.errors import IncompatibleSchema
from replog.objects import Counter, Dict
from replog.objects.machine import ObjectMachine
from replog.server.upgrade_check import cluster_findings
from tests.unit.objects.samples import snapshot
from tests.unit.objects.test_switches import deployed, holding, shop, started, switched

Counts = dict[str, int]
Order = make_dataclass("Order", [("net", int), ("note", str, "")])
Plain = replog.removed("note")(make_dataclass("Order", [("net", int)]))
Renewed = replog.removed("note")(make_dataclass("Order", [("net", int), ("note", str, "")]))
REMOVALS = {
    "Shop.ids": (lambda: shop(a=Counts, ids=Counts), lambda: shop(replog.removed("ids"), a=Counts)),
    "Shop.a[].note": (lambda: shop(a=dict[int, Order]), lambda: shop(a=dict[int, Plain])),
    "Counter": (lambda: [shop(a=Counts), Counter()], lambda: [shop(a=Counts), replog.removed("Counter")]),
}
ADDED_ANEW = {
    "Shop.ids": lambda: shop(replog.removed("ids"), a=Counts, ids=Counts),
    "Shop.a[].note": lambda: shop(a=dict[int, Renewed]),
    "Counter": lambda: [shop(a=Counts), Counter(), replog.removed("Counter")],
}


def errors(objects, after):
    return [each.message for each in cluster_findings(ObjectMachine(objects), after.versions) if each.is_error]


def assert_refused(make, after, says):
    """A start, a leader that has got its state from a peer, and the check all refuse the code."""
    with pytest.raises(IncompatibleSchema, match=says):
        started(make(), after).preview([], lambda *_: ())
    with pytest.raises(IncompatibleSchema, match=says):
        deployed(make(), after)
    with pytest.raises(IncompatibleSchema, match=says):
        raise IncompatibleSchema(errors(make(), after))


def after_removal(path):
    before, after = REMOVALS[path]
    return deployed(after(), deployed(before()))


@pytest.mark.parametrize("path", REMOVALS)
def test_a_removal_is_rolled_back_only_with_a_confirmation(path):
    old, machine = REMOVALS[path][0], after_removal(path)
    assert_refused(old, machine, "was removed by a release")

    confirmed = deployed(old(), machine, [path])

    assert not errors(old(), confirmed)
    assert not deployed(old(), confirmed).versions.deleted


@pytest.mark.parametrize("path", REMOVALS)
def test_a_release_that_keeps_the_declaration_adds_the_name_anew(path):
    machine = after_removal(path)

    assert not errors(ADDED_ANEW[path](), machine)
    assert not deployed(ADDED_ANEW[path](), machine).versions.deleted


@pytest.mark.parametrize("path", REMOVALS)
@pytest.mark.parametrize("is_tidied", [False, True])
def test_a_name_that_was_added_anew_is_rolled_back_only_with_a_confirmation(path, is_tidied):
    undeclared, removing = REMOVALS[path]
    machine = deployed(ADDED_ANEW[path](), after_removal(path))
    machine = deployed(undeclared(), machine) if is_tidied else machine
    assert not errors(ADDED_ANEW[path](), machine)
    assert_refused(removing, machine, "was added anew")

    confirmed = deployed(removing(), machine, [path])

    assert deployed(removing(), confirmed).versions.deleted == [path]


@pytest.mark.parametrize("path", REMOVALS)
def test_a_removal_that_was_rolled_back_is_deployed_again_without_a_confirmation(path):
    old, removing = REMOVALS[path]

    assert deployed(removing(), deployed(old(), after_removal(path), [path])).versions.deleted == [path]


@pytest.mark.parametrize("path", REMOVALS)
@pytest.mark.parametrize("is_first_release", [False, True])
def test_a_removed_name_that_never_had_a_value_is_added_freely_and_then_protected(path, is_first_release):
    adding, removing = REMOVALS[path]
    earlier = shop(a=dict[int, make_dataclass("Order", [("net", int)])] if "note" in path else Counts)
    machine = deployed(removing(), None if is_first_release else deployed(earlier))

    assert not errors(adding(), machine)
    machine = deployed(adding(), machine)

    assert_refused(removing, machine, "was added anew")
    machine = deployed(removing(), deployed(removing(), machine, [path]))
    assert_refused(adding, machine, "was removed by a release")


def test_a_removal_is_remembered_if_its_declaration_goes_and_returns():
    old, removing = REMOVALS["Shop.ids"]
    machine = deployed(removing(), deployed(shop(a=Counts), after_removal("Shop.ids")))

    assert_refused(old, machine, "was removed by a release")


def test_a_removal_is_remembered_if_its_release_also_renames_the_owner():
    machine = deployed(shop(replog.renamed_from(b="a"), b=dict[int, Plain]), deployed(shop(a=dict[int, Order])))

    assert_refused(lambda: shop(b=dict[int, Order]), machine, "was removed by a release")


def test_a_migration_adds_anew_what_it_names():
    def fill(self):
        self.ids = {"next": 7}

    def unrelated(self):
        self.a = {}

    machine = after_removal("Shop.ids")

    assert_refused(lambda: shop(migrate=unrelated, a=Counts, ids=Counts), machine, "Shop.ids was removed")
    deployed(filled := shop(migrate=fill, a=Counts, ids=Counts), machine)
    assert filled.ids == {"next": 7}


def test_the_removal_is_remembered_through_renames_and_without_its_declaration():
    machine = deployed(shop(replog.renamed_from(b="a"), b=dict[int, Order]), deployed(shop(a=dict[int, Order])))
    machine = deployed(shop(b=dict[int, Plain]), machine)
    tidy = make_dataclass("Order", [("net", int)])
    machine = deployed(shop(replog.renamed_from(c="b"), c=dict[int, tidy]), machine)

    assert_refused(lambda: shop(a=dict[int, Order]), machine, r"note was removed")


def test_one_error_lists_both_an_addition_and_a_removal():
    machine = deployed(shop(replog.removed("ids"), a=Counts, b=Counts), deployed(shop(a=Counts, ids=Counts)))

    with pytest.raises(IncompatibleSchema, match=r"REPLOG_DISCARD=Shop\.b,Shop\.ids"):
        started(shop(a=Counts, ids=Counts), machine)


def test_a_release_returns_after_the_operator_has_discarded_its_addition():
    machine = deployed(shop(a=Counts, b=Counts), deployed(shop(a=Counts)))
    machine = deployed(shop(a=Counts), machine, ["Shop.b"])

    assert not errors(shop(a=Counts, b=Counts), deployed(shop(a=Counts), machine))


def at_version_15(objects, after=None, discard=()):
    machine = ObjectMachine(objects)
    machine._replog_discard(discard)
    machine.set_cluster_version(15)
    if after is not None:
        machine.restore(BytesIO(snapshot(after)))
    return switched(machine)


def test_a_removal_under_cluster_version_15_counts_once_its_declaration_runs_under_version_16():
    old, new = REMOVALS["Shop.ids"]
    machine = at_version_15(new(), at_version_15(old()))

    assert not machine.versions.deleted
    assert_refused(old, deployed(new(), machine), "Shop.ids was removed")


def test_the_upgrade_from_cluster_version_15_can_add_a_discarded_name_again_with_advice(caplog):
    added = REMOVALS["Shop.ids"][0]
    machine = at_version_15(shop(a=Counts), at_version_15(added()), ["Shop.ids"])

    assert not errors(added(), machine)
    (upgraded := started(added(), machine)).preview([], lambda *_: ())

    (note,) = upgraded.code.advice(machine.versions)
    assert "Shop.ids was removed or discarded" in note
    assert note in caplog.text
    assert not upgraded.code.advice(switched(upgraded).versions)


def double(self):
    self.a = {key: 2 * each for key, each in self.a.items()}


def count(self):
    self.b = dict.fromkeys(self.a, 1)


def migrated():
    return deployed(shop(migrate=double, a=Counts), holding(shop(a=Counts), a={"tea": 1}))


def test_another_migration_with_a_used_number_is_refused():
    assert_refused(lambda: shop(migrate=count, a=Counts, b=Counts), migrated(), "Shop.count would never run")


def test_a_new_cluster_knows_the_migrations_that_it_has_skipped():
    machine = deployed(shop(migrate=double, a=Counts))

    assert_refused(lambda: shop(migrate=count, a=Counts, b=Counts), machine, "Shop.count would never run")


def test_a_renumbered_migration_does_not_run_again():
    assert_refused(lambda: shop(migrate=double, version=3, a=Counts), migrated(), "has already run")


def test_a_renamed_and_renumbered_migration_does_not_run_again():
    @replog.renamed_from("double")
    def twice(self):
        self.a = {key: 2 * each for key, each in self.a.items()}

    assert_refused(lambda: shop(migrate=twice, version=3, a=Counts), migrated(), "has already run")


def after_both(migrations):
    """Return code with `migrations`, and a cluster that has run `double` and then `count`."""

    def with_migrations(migrations):
        body = {each.__name__: replog.migration(at)(copy_of(each)) for at, each in migrations.items()}
        return type("Shop", (type(shop(a=Counts, b=Counts)),), body)()

    def copy_of(function):
        return FunctionType(function.__code__, globals())

    machine = deployed(with_migrations({2: double, 3: count}), holding(shop(a=Counts), a={"tea": 1}))
    return lambda: with_migrations(migrations), machine


def test_a_migration_before_the_last_does_not_run_again():
    assert_refused(*after_both({3: count, 4: double}), "has already run as the migration to version 2")


def test_a_migration_can_run_again_once_the_later_one_that_may_have_undone_it_is_deleted():
    make, machine = after_both({4: double})

    deployed(instance := make(), machine)

    assert instance.a == {"tea": 4}


def test_a_migration_can_be_renamed_and_get_its_name_back():
    @replog.renamed_from("double")
    def twice(self):
        self.a = {key: 2 * each for key, each in self.a.items()}

    machine = deployed(shop(migrate=twice, a=Counts), migrated())
    deployed(instance := shop(migrate=globals()["double"], a=Counts), machine)

    assert instance.a == {"tea": 2}


def test_a_namesake_that_fills_a_new_attribute_is_refused():
    def double(self):
        self.b = dict.fromkeys(self.a, 1)

    assert_refused(lambda: shop(migrate=double, a=Counts, b=Counts), migrated(), "would never run")


def edited(factor, **options):
    if factor == 3:

        def double(self):
            self.a = {key: 3 * each for key, each in self.a.items()}
    else:

        def double(self):
            self.a = {key: 4 * each for key, each in self.a.items()}

    return type("Shop", (type(shop(a=Counts)),), {"migrate": replog.migration(2, **options)(double)})()


def test_an_edited_migration_is_refused_until_that_very_edit_is_confirmed():
    machine = migrated()
    assert_refused(lambda: edited(3), machine, "has changed since the cluster reached version 2")
    (message,) = errors(edited(3), machine)
    code = message.partition("confirmed_edit='")[2][:8]

    machine = deployed(instance := edited(3, confirmed_edit=code), machine)

    assert instance.a == {"tea": 2}
    assert not errors(edited(3, confirmed_edit=["0" * 8, code]), machine)
    assert not errors(shop(migrate=double, a=Counts), machine), "a rollback needs no confirmation"
    assert_refused(lambda: edited(4, confirmed_edit=code), machine, "has changed since")


class Prices(replog.Replicated):
    def __init__(self, source) -> None:
        self.source = source
        self.unit = 100
        self.prices: Counts = {}

    @replog.command
    def clear(self) -> None:
        self.prices.clear()

    @replog.query
    def count(self) -> int:
        return len(self.prices)

    @replog.migration(2)
    def to_cents(self):
        self.unit *= 100


class TakenPrices(Prices):
    @replog.migration(3)
    def take_over(self):
        self.prices = dict(self.source.data)

    @replog.migration(4)
    def scale(self):
        self.prices = {name: self.unit * each for name, each in self.prices.items()}


def with_source():
    return holding(Dict[str, int](), data={"tea": 2})


@pytest.mark.parametrize(("cls", "prices"), [(Prices, {}), (TakenPrices, {"tea": 200})])
def test_an_added_object_starts_before_its_first_migration_that_reads_another(cls, prices):
    added = cls(source := Dict[str, int]())

    machine = deployed([source, added], with_source())

    assert (added.unit, added.prices) == (100, prices)
    assert machine.versions.admitted[f"{cls.__name__}.clear"]


def test_the_check_notes_a_migration_that_reads_an_object_before_its_migration():
    def notes(after):
        objects = [source := shop(migrate=double, a=Counts), TakenPrices(source)]
        return ObjectMachine(objects).code.advice(after.versions)

    (note,) = notes(deployed(shop(a=Counts)))

    assert "TakenPrices.take_over reads Shop as it is before" in note
    assert not notes(migrated())


def test_an_added_object_waits_for_its_start_although_all_members_have_it():
    added = TakenPrices(source := Dict[str, int]())
    machine = started([source, added], with_source())

    machine.announce(machine.announcement(["n1"], {"n1": machine.known_commands()}, follows_code=True))

    assert machine.versions.stored(["TakenPrices"]) is None
    switched(machine)
    assert added.prices == {"tea": 200}


def test_the_check_accepts_the_former_code_if_an_added_object_has_never_started():
    machine = started([source := Dict[str, int](), Mistyped(source)], with_source())
    machine.announce(machine.announcement(["n1"], {"n1": machine.known_commands()}, follows_code=True))

    assert not errors(Dict[str, int](), machine)


def test_cluster_version_15_does_not_skip_the_migration_of_an_added_object():
    with pytest.raises(IncompatibleSchema, match="needs cluster version 16"):
        at_version_15([source := Dict[str, int](), TakenPrices(source)], at_version_15(Dict[str, int]()))


def test_a_migration_with_a_new_name_and_the_same_body_needs_no_declaration():
    def twice(self):
        self.a = {key: 2 * each for key, each in self.a.items()}

    deployed(instance := shop(migrate=twice, a=Counts), migrated())

    assert instance.a == {"tea": 2}


class Highest(Prices):
    @replog.migration(3)
    def needs_old_data(self):
        self.unit = max(self.prices.values())


class Mistyped(Prices):
    @replog.migration(3)
    def take_over(self):
        self.price.clear()
        self.prices = dict(self.source.data)


def test_an_added_object_skips_a_migration_that_works_only_on_old_data():
    deployed([source := Dict[str, int](), added := Highest(source)], with_source())

    assert added.unit == 100


def test_an_added_object_is_refused_if_a_migration_fails_before_it_reads_another():
    with pytest.raises(IncompatibleSchema, match=r"take_over.*AttributeError"):
        deployed([source := Dict[str, int](), Mistyped(source)], with_source())


class InCents(TakenPrices):
    @replog.migration(5)
    def convert_again(self):
        self.unit *= 100
        self.prices = {name: each + 1 for name, each in self.prices.items()}


def test_the_later_migrations_of_an_added_object_convert_its_taken_data_but_no_initial_value():
    deployed([source := Dict[str, int](), added := InCents(source)], with_source())

    assert (added.unit, added.prices) == (100, {"tea": 201})
