"""How an application declares its own evolution: `renamed_from`, `removed` and `migration`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from inspect import getattr_static, iscoroutinefunction, isfunction, isgeneratorfunction
from typing import Any, Final, TypeVar, get_origin

from replog.errors import WrongClass
from replog.objects.deferred_annotations import signature_of
from replog.objects.replicated import Replicated, exported

_T = TypeVar("_T")
_F = TypeVar("_F", bound=Callable[..., Any])
_DECLARED: Final = "__replog_declared__"
_MIGRATION: Final = "__replog_migration__"


@dataclass(frozen=True, slots=True)
class Declaration:
    """What `renamed_from` and `removed` return. It decorates a class or a method."""

    former: tuple[str, ...] = ()
    """The earlier names of the class or method itself."""
    renamed: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The earlier names of its attributes, fields or parameters, by current name."""
    removed: tuple[str, ...] = ()
    base_version: int = 1
    """The oldest state version that the class can still migrate."""

    def __call__(self, target: _T, /) -> _T:
        if not (isinstance(target, type) or isfunction(target)):
            raise WrongClass(
                f"renamed_from and removed decorate a class or a method, not a {type(target).__name__}; to rename"
                " one object, use replog.named('new', the_object, renamed_from='old')"
            )
        setattr(target, _DECLARED, _merged([vars(target).get(_DECLARED, Declaration()), self]))
        return target

    def limits(self, where: str, fields: Mapping[str, str]) -> dict[str, Any]:
        """The entries for a shape with `fields` (name to encoded name). Raises `WrongClass`."""
        owners: dict[str, str] = {}
        for name, former in self.renamed.items():
            if name not in fields:
                raise WrongClass(f"{where}: renamed_from names `{name}`, which does not exist; write new_name='old'")
            for old in former:
                if old in fields.values() or owners.setdefault(old, name) != name:
                    raise WrongClass(f"{where}: `{old}` is a former name of `{name}`, so it cannot be used again")
        found = {
            "renamed": {old: fields[name] for old, name in sorted(owners.items())},
            "removed": sorted(set(self.removed) - set(fields.values())),
        }
        return {name: value for name, value in found.items() if value}


def renamed_from(*former: str, **members: str | Sequence[str]) -> Declaration:
    """Declare the earlier names of a class or method, and of what it contains.

    Positional arguments are earlier names of the decorated class, command or query. Keywords map a
    current attribute, dataclass field or parameter to its earlier name, or to a list of them::

        @replog.renamed_from("Store", stock="items")
        class Shop(replog.Replicated):
            @replog.renamed_from("put", product="name")
            @replog.command
            def add(self, product: str) -> None: ...
    """
    renamed = {
        name: _names("renamed_from", old if isinstance(old, list | tuple) else [old]) for name, old in members.items()
    }
    return Declaration(former=_names("renamed_from", former), renamed=renamed)


def removed(*names: str, migrations: int = 1) -> Declaration:
    """Declare that something was removed on purpose, so that its stored data may be discarded.

    On a class, `names` are attributes, dataclass fields, commands or queries. On a method, they are
    parameters. Among the objects of a node, they are whole objects: `[shop, removed("Mails")]`, or
    `{"shop": shop, "mails": removed()}`.

    The cluster remembers the removal, and refuses code that has the name again. To add it anew,
    keep the declaration beside it until that release is deployed.

    `migrations=3` on a class says that its migrations up to version 3 were deleted.
    """
    if type(migrations) is not int or migrations < 1:
        raise WrongClass(f"removed(migrations={migrations!r}): expected the version of the last deleted migration")
    return Declaration(removed=_names("removed", names), base_version=migrations)


def _names(decorator: str, names: Iterable[Any]) -> tuple[str, ...]:
    found = tuple(names)
    for name in found:
        if type(name) is not str or not name:
            raise WrongClass(f"{decorator} takes names as strings, as in @{decorator}('old'); got {name!r:.80}")
    return found


def _merged(declarations: Sequence[Declaration]) -> Declaration:
    renamed: dict[str, tuple[str, ...]] = {}
    for each in declarations:
        for name, former in each.renamed.items():
            renamed[name] = (*renamed.get(name, ()), *former)
    return Declaration(
        former=tuple(name for each in declarations for name in each.former),
        renamed=renamed,
        removed=tuple(name for each in declarations for name in each.removed),
        base_version=max(each.base_version for each in declarations),
    )


def declared(target: object) -> Declaration:
    """The declarations on a function or class. A class inherits all except its former names."""
    target = get_origin(target) or target
    if not isinstance(target, type):
        return getattr(target, _DECLARED, Declaration())
    own, *bases = (vars(each).get(_DECLARED, Declaration()) for each in target.__mro__)
    return _merged([own, *(Declaration((), each.renamed, each.removed, each.base_version) for each in bases)])


@dataclass(frozen=True, slots=True)
class Migration:
    """What `migration` records about a method."""

    version: int
    function: Callable[..., Any]
    previous: Callable[[], Replicated] | None
    confirmed_edits: tuple[str, ...] = ()


def migration(
    version: int, /, *, previous: Callable[[], Replicated] | None = None, confirmed_edit: str | Sequence[str] = ()
) -> Callable[[_F], _F]:
    """Mark a method that takes the state to `version`. A class without migrations has version 1.

    The method runs once, at the same log index on every node, when every member has it. Like a
    command, it must be deterministic. A new cluster starts at the latest version and skips it. An
    object that is added to a cluster skips its migrations up to the first that reads another
    object. The cluster records the method's name, so a rename needs `renamed_from`.

    Use `previous` if the type of an attribute changes, or what a command does. It is the previous
    version of the class, or a function that creates its object. Nodes run that class until the
    migration, which receives the old object: `def to_cents(self, old: ShopV1)`. Attributes that
    kept their name and type are already copied, and the others have their initial values.

    A migration never runs again, so a cluster refuses code in which it has been edited since. If
    the data needs no change, pass the code from that error as `confirmed_edit`. It confirms this
    one edit. Pass a list if several clusters ask for different codes.
    """
    if type(version) is not int or version < 2:
        raise WrongClass(f"migration takes the version that it leads to, as in @migration(2); got {version!r:.80}")
    if previous is not None and not callable(previous):
        raise WrongClass(f"@migration({version}): previous must be a class or a function, not {previous!r:.80}")
    edits = tuple(confirmed_edit) if isinstance(confirmed_edit, list | tuple) else (confirmed_edit,)
    confirmed = tuple(each for each in edits if isinstance(each, str))
    if confirmed != edits:
        raise WrongClass(f"@migration({version}): confirmed_edit must be the code from the error, not {edits!r:.80}")

    def decorate(function: _F) -> _F:
        name = getattr(function, "__qualname__", "@migration")
        if not isfunction(function) or exported(function) or iscoroutinefunction(function):
            raise WrongClass(f"{name}: a migration must be a plain method, and not a command or query")
        if isgeneratorfunction(function):
            raise WrongClass(f"{name}: a migration cannot yield")
        try:
            signature_of(function).bind(*[None] * (1 if previous is None else 2))
        except TypeError:
            raise WrongClass(f"{name}: a migration takes (self), or (self, old) if it declares previous=") from None
        setattr(function, _MIGRATION, Migration(version, function, previous, confirmed))
        return function

    return decorate


def migrations_of(cls: type[Replicated]) -> dict[int, Migration]:
    """The migrations of `cls`, by version. Raises `WrongClass`."""
    found: dict[int, Migration] = {}
    for name in dir(cls):
        each = getattr(getattr_static(cls, name), _MIGRATION, None)
        if isinstance(each, Migration) and found.setdefault(each.version, each) is not each:
            raise WrongClass(f"{cls.__name__} has two migrations to version {each.version}")
    return found
