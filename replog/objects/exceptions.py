"""Carries the exception of a command or query to its caller.

A failure travels as a class name and a message. For an exact call (`replog.objects.calls`), the
message ends with `_SEPARATOR` and the details: the class's module, the arguments and the
attributes. They are in the message because nodes compare only the class name, and a module may have
another name on another node.

The caller looks for the class among those that it has loaded, and never imports a module for it.
"""

from __future__ import annotations

import ast
import builtins
import site
import sys
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import msgspec
from msgspec import Raw

from replog.cluster_version import NEWEST_VERSION
from replog.errors import CommandFailed, QueryFailed, ReplogError, UnknownCall, UpgradePending, WrongClass
from replog.objects import validation_errors
from replog.objects.code_search import is_application
from replog.objects.encoding.records import cached_per_class, field_names
from replog.objects.encoding.values import ValueCodec
from replog.objects.rules import rules_of
from replog.text.escaping import readable

Scope = Mapping[str, Any]
"""The names that a method's code can use."""
_SEPARATOR: Final = "\x1f"
_MESSAGE_CHARACTERS_MAX: Final = 1024
"""Longer messages are truncated in transit."""
_DETAILS_BYTES_MAX: Final = 690
_NOT_RAISED: Final = (StopIteration, StopAsyncIteration, ReplogError)
"""Coroutines cannot raise the first two. replog's own errors describe a request's outcome."""
_ANY: Final = ValueCodec("an exception", Any, "result", is_lenient=True)
_encode: Final = msgspec.msgpack.Encoder().encode


class _Class(msgspec.Struct, array_like=True):
    module: str
    """Empty for the module of the method, which may be `__main__` on one side only."""
    name: str


class _Value(msgspec.Struct, array_like=True, tag=0):
    data: Raw
    cls: _Class | None = None
    """None for the standard types."""


class _List(msgspec.Struct, array_like=True, tag=1):
    items: list[_Value | _List | _Exception]
    is_tuple: bool


class _Exception(msgspec.Struct, array_like=True, tag=2):
    cls: _Class
    arguments: list[_Value | _List | _Exception] | None = None
    """None if the only argument is the message."""
    attributes: dict[str, _Value | _List | _Exception] = {}
    omitted: list[str] = []
    """The parts that are too large or cannot be encoded."""


_decode_details: Final = msgspec.msgpack.Decoder(_Exception).decode


# -- on the node ----------------------------------------------------------------------------------


def with_details(error: BaseException, scope: Scope, cluster_version: int = NEWEST_VERSION) -> str:
    """The message of `error` for the caller of an exact call."""
    text = readable(error)
    details = _Exception(_class_of(type(error), scope), omitted=["arguments", "attributes"])
    with suppress(Exception):  # the application's exception may fail in many ways
        details = _pack_exception(error, scope, text)
        if rules_of(cluster_version).packs_validation_errors and validation_errors.is_validation_error(type(error)):
            details = _pack_validation_error(error, scope)
    while len(data := _encode(details)) > _DETAILS_BYTES_MAX and (details.attributes or details.arguments):
        name = max(details.attributes, key=lambda each: len(_encode(details.attributes[each])), default=None)
        if name is None or len(_encode(details.arguments)) > len(_encode(details.attributes[name])):
            name, details.arguments = "arguments", None
        else:
            del details.attributes[name]
        details.omitted.append(name)
    suffix = _SEPARATOR + b64encode(data).decode() * (len(data) <= _DETAILS_BYTES_MAX)
    space = _MESSAGE_CHARACTERS_MAX - len(suffix)
    return (text if len(text) <= space else text[: space - 3] + "...") + suffix


def without_details(message: str) -> str:
    """The message of a refusal. It tells the caller that the cluster supports exact calls."""
    return message[: _MESSAGE_CHARACTERS_MAX - 1] + _SEPARATOR


def _class_of(cls: type, scope: Scope) -> _Class:
    return _Class("" if cls.__module__ == scope.get("__name__") else cls.__module__, cls.__qualname__)


def _builtin_base(cls: type) -> Any:
    """The application's `__init__` and `__reduce__` are bypassed, since they often disagree."""
    return next(base for base in cls.__mro__ if base.__module__ == "builtins")


def _pack_exception(error: BaseException, scope: Scope, text: str | None = None) -> _Exception:
    cls = type(error)
    packed = _Exception(_class_of(cls, scope))
    _, arguments, *state = _builtin_base(cls).__reduce__(error)
    if arguments != (text,) or type(arguments[0]) is not str:
        try:
            packed.arguments = [_pack(each, scope) for each in arguments]
        except (TypeError, ValueError, OverflowError):
            if text is None:
                raise
            packed.omitted.append("arguments")
    slots = (name for base in cls.__mro__ for name in base.__dict__.get("__slots__", ()) if name != "__weakref__")
    attributes = {name: getattr(error, name) for name in (*field_names(cls), *slots) if hasattr(error, name)}
    for name, value in {**attributes, **(state[0] if state else {})}.items():
        try:
            packed.attributes[name] = _pack(value, scope)
        except (TypeError, ValueError, OverflowError):
            packed.omitted.append(name)
    return packed


def _pack_validation_error(error: Any, scope: Scope) -> _Exception:
    """The arguments are the title and the errors. If space is short, locations go before values."""
    cls, title = _class_of(type(error), scope), _pack(error.title, scope)
    rows = list(islice(validation_errors.rows_of(error), _DETAILS_BYTES_MAX // 8))  # more could never fit
    with suppress(TypeError, ValueError, OverflowError):
        packed = _Exception(cls, [title, *(_pack(row, scope) for row in rows)])
        if len(_encode(packed)) <= _DETAILS_BYTES_MAX:
            return packed
    arguments = [title, *(_pack(validation_errors.without_values(row), scope) for row in rows)]
    packed = _Exception(cls, arguments, omitted=["inputs"])
    while arguments and len(_encode(packed)) > _DETAILS_BYTES_MAX:
        arguments.pop()
        packed.omitted = ["inputs", "further errors"]
    return packed


def _pack(value: Any, scope: Scope) -> _Value | _List | _Exception:
    cls = type(value)
    with suppress(ValueError):
        return _Value(Raw(_ANY.encode(value)))
    if isinstance(value, Exception):
        return _pack_exception(value, scope)
    if cls in (list, tuple):
        return _List([_pack(each, scope) for each in value], cls is tuple)
    return _Value(Raw(_codec(cls).encode(value)), _class_of(cls, scope))


@cached_per_class
def _codec(cls: Any) -> ValueCodec:
    return ValueCodec("an exception", cls, "result", is_lenient=True)  # a refused attribute would be left out


# -- at the caller --------------------------------------------------------------------------------


def understood_exact(failure: CommandFailed | QueryFailed) -> bool:
    """Whether the failure of an exact call comes from a cluster that supports such calls."""
    return _SEPARATOR in failure.detail


def exception_of(failure: CommandFailed | QueryFailed, scope: Scope, *, is_exact: bool = False) -> Exception:
    """Reconstruct the exception that a method raised on the nodes; otherwise return `failure`."""
    details = ""
    if is_exact and understood_exact(failure):
        text, _, details = failure.detail.rpartition(_SEPARATOR)
        failure.detail, failure.args = text, (f"{failure.kind}: {text}",)
    for own in (UpgradePending, UnknownCall, WrongClass):
        if failure.kind == own.__name__ and not (details and own is not WrongClass):
            return own(failure.detail)
    try:
        error = _unpack_exception(_decode_details(b64decode(details)), scope, failure.detail) if details else None
        error = error or _by_name(failure.kind, failure.detail, scope)
    except Exception:  # noqa: BLE001 - the class is not loaded, or cannot exist without its constructor
        return failure
    return failure if isinstance(error, _NOT_RAISED) else error


def _unpack_exception(packed: _Exception, scope: Scope, text: str = "") -> Exception:
    cls = _loaded_class(packed.cls, scope)
    if not issubclass(cls, Exception):
        raise LookupError(packed.cls)  # noqa: TRY004 - a namesake, as if the class were missing
    omitted, base = list(packed.omitted), _builtin_base(cls)
    try:
        arguments: list[Any] = (
            [text] if packed.arguments is None else [_unpack(each, scope) for each in packed.arguments]
        )
        if validation_errors.is_validation_error(cls):
            title, *rows = arguments
            error = validation_errors.rebuilt(title, rows, text)
        else:
            error = base.__new__(cls, *arguments)
            base.__init__(error, *arguments)
    except (LookupError, TypeError, ValueError):
        error = _with_message(cls, text)
        omitted.append("arguments")
    for name, value in packed.attributes.items():
        try:
            object.__setattr__(error, name, _unpack(value, scope))
        except (LookupError, TypeError, ValueError, AttributeError):
            omitted.append(name)
    if omitted:
        note = f"replog could not transfer these parts of the exception: {', '.join(dict.fromkeys(omitted))}"
        object.__setattr__(error, "__notes__", [*getattr(error, "__notes__", ()), note, text])
    return error


def _unpack(packed: _Value | _List | _Exception, scope: Scope) -> Any:
    if isinstance(packed, _Exception):
        return _unpack_exception(packed, scope)
    if isinstance(packed, _List):
        return (tuple if packed.is_tuple else list)(_unpack(each, scope) for each in packed.items)
    return (_ANY if packed.cls is None else _codec(_loaded_class(packed.cls, scope))).load(packed.data)


def _loaded_class(wanted: _Class, scope: Scope) -> type:
    """Find a class, also if a release has moved it to another module. Raises `LookupError`."""
    with suppress(LookupError):
        return _class_in_place(wanted, scope)
    if _is_library(wanted.module, scope):
        raise LookupError(wanted)
    loaded = {
        each for each in _subclasses(Exception) if each.__qualname__ == wanted.name and each.__module__ in sys.modules
    }
    named = [each for each in scope.values() if isinstance(each, type) and each.__qualname__ == wanted.name]
    found = {
        each for each in named or loaded if each.__module__ != wanted.module and not _is_library(each.__module__, scope)
    }
    if len(found) != 1:
        raise LookupError(wanted)
    return found.pop()


def _is_library(module: str, scope: Scope) -> bool:
    """Whether `module` is installed apart from the application, whose releases move classes."""
    package = module.partition(".")[0]
    if not package or package == scope.get("__name__", "").partition(".")[0]:
        return False
    is_installed = package.isidentifier() and any(Path(each, package).is_dir() for each in site.getsitepackages())
    return is_installed or not is_application(module)


def _class_in_place(wanted: _Class, scope: Scope) -> type:
    """Raises `LookupError`. It reads `vars`, because a module's `__getattr__` may import."""
    module = wanted.module or scope.get("__name__", "")
    if "<locals>" in wanted.name:
        near = scope.get(wanted.name.rpartition(".")[2])
        for cls in (near, *reversed([*_subclasses(Exception)])):
            if isinstance(cls, type) and (cls.__module__, cls.__qualname__) == (module, wanted.name):
                return cls
        raise LookupError(wanted)
    found: Any = None
    names = vars(sys.modules[module]) if wanted.module else scope
    for part in wanted.name.split("."):
        found = names[part]
        if not isinstance(found, type):
            raise LookupError(wanted)  # noqa: TRY004 - a namesake, as if the class were missing
        names = vars(found)
    return found  # type: ignore[no-any-return]  # checked in the loop


def _subclasses(cls: type[Exception]) -> Iterator[type]:
    for each in cls.__subclasses__():
        yield each
        yield from _subclasses(each)


def _by_name(name: str, text: str, scope: Scope) -> Exception:
    """The exception of a plain call, if its name has a single meaning for the method."""
    modules = [each for each in scope.values() if isinstance(each, ModuleType)]
    own = scope.get(name) or getattr(builtins, name, None)
    candidates = [own] if own is not None else [vars(each).get(name) for each in modules]
    (cls,) = {each for each in candidates if isinstance(each, type) and issubclass(each, Exception)}
    with suppress(Exception):  # an application's constructor may take other arguments
        error: Exception = cls(ast.literal_eval(text) if cls is KeyError else text)  # the `repr` of the key
        if str(error) == text:
            return error
    return _with_message(cls, text)


def _with_message(cls: type[Exception], text: str) -> Exception:
    if validation_errors.is_validation_error(cls):
        return validation_errors.rebuilt("the call", [], text)
    error = cls.__new__(cls)
    error.args = (text,)
    if text not in readable(error):
        error.add_note(text)  # it formats its message from attributes, like `UnicodeDecodeError`
    return error
