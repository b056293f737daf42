"""A caller whose code differs from the nodes' gets a field's value or an error, and no default."""

from dataclasses import make_dataclass

import msgspec
import pydantic
import pytest

import replog
from replog.errors import UnknownCall

KINDS = {
    "dataclass": lambda *names: make_dataclass("Account", [(name, int, 0) for name in names]),
    "struct": lambda *names: msgspec.defstruct("Account", [(name, int, 0) for name in names], omit_defaults=True),
    "pydantic": lambda *names: pydantic.create_model("Account", **dict.fromkeys(names, (int, 0))),
}
kinds = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


def release(account, **values):
    class Quotas(replog.Replicated):
        def make(self):
            return account(**values)

        def listing(self):
            return {"a": (None, account(**values))}

        def show(self, given):
            return repr(given)

        make.__annotations__ = {"return": account}  # noqa: RUF012
        listing.__annotations__ = {"return": dict[str, tuple[account | None, ...]]}  # noqa: RUF012
        show.__annotations__ = {"given": account, "return": str}  # noqa: RUF012
        make, listing, show = replog.command(make), replog.query(listing), replog.query(show)

    return Quotas


@kinds
def test_a_renamed_field_has_its_value_in_results_and_in_the_arguments_of_queries(kind):
    old, new = kind("limit", "used"), replog.renamed_from(spent="used")(kind("limit", "spent", "added"))
    caller = release(old)()

    with replog.testing.cluster(release(new, limit=100, spent=70, added=1), size=1) as cluster:
        for _ in range(2):
            assert cluster.call(caller.make) == old(limit=100, used=70)
            assert cluster.read(caller.listing) == {"a": (None, old(limit=100, used=70))}
        assert cluster.read(caller.show, old(used=70)) == repr(new(spent=70))


@kinds
@pytest.mark.parametrize("is_removed", [False, True])
def test_a_field_that_is_removed_or_renamed_without_a_declaration_raises(kind, is_removed):
    new = replog.removed("used")(kind("limit")) if is_removed else kind("limit", "spent")
    caller = release(old := kind("limit", "used"))()

    with replog.testing.cluster(release(new, limit=100, **({} if is_removed else {"spent": 70})), size=1) as cluster:
        with pytest.raises(TypeError, match=r"Quotas\.make has run, but its result lacks `\$\.used`"):
            cluster.call(caller.make)
        with pytest.raises(TypeError, match="Upgrade this program"):
            cluster.read(caller.listing)
        if not is_removed:
            with pytest.raises(UnknownCall, match="has a field that the node's code lacks"):
                cluster.read(caller.show, old(used=70))


@kinds
def test_an_added_field_is_no_obstacle_in_either_direction(kind):
    old, new = kind("limit", "unset"), kind("limit", "unset", "added")

    with replog.testing.cluster(release(new, limit=100, added=1), size=1) as cluster:
        assert cluster.call(release(old)().make) == old(limit=100)
        assert cluster.read(release(old)().show, old(limit=1)) == repr(new(limit=1))
    with replog.testing.cluster(release(old, limit=100), size=1) as cluster:
        assert cluster.call(release(new)().make) == new(limit=100)
