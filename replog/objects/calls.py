"""The encoding of a call: the method's tag, followed by its arguments.

::

    ["Flags.put:1f0c3a", "dark", true]        as msgpack

A command's tag is its name and a fingerprint of its parameter types. Changing the parameters
therefore creates a different command, which old and new nodes cannot confuse
(`replog.objects.evolution.versions`).

From cluster version 4 on, callers make *exact* calls, whose tag ends with `!`. Their arguments,
result and exception arrive unchanged (`replog.objects.encoding.values`), or the call raises.
*Plain* calls are those of lower cluster versions, under which msgspec converts each value to its
declared type.
"""

from __future__ import annotations

import inspect
import re
from collections import ChainMap
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cached_property, wraps
from hashlib import blake2b
from typing import Any, Final, Union

import msgspec

from replog.cluster_version import NEWEST_VERSION
from replog.errors import QueryFailed, WrongClass
from replog.objects.converted_results import ConvertedResults
from replog.objects.deferred_annotations import signature_of
from replog.objects.encoding import tags
from replog.objects.encoding.annotations import method_types, type_variables
from replog.objects.encoding.canonical import (
    encode_in_order,
    encode_loosely,
    encode_numbers,
    round_trips,
    round_trips_tagged,
    subsumes,
)
from replog.objects.encoding.conversion import result_upgrader, within
from replog.objects.encoding.converters import Converter
from replog.objects.encoding.gaps import may_have_gaps
from replog.objects.encoding.mistyped import KnownClasses, has_mistyped, tolerant_converter
from replog.objects.encoding.records import Variables
from replog.objects.encoding.shapes import RECORDS, Command
from replog.objects.encoding.values import UNENCODABLE, ValueCodec, decode_extension, describe
from replog.objects.exceptions import exception_of
from replog.objects.replicated import NEEDS_VERSION_4, NEEDS_VERSION_17, RENEWS, Exported, Replicated, exported
from replog.objects.rules import rules_of
from replog.validation.arguments import WrongArgument

encode: Final = msgspec.msgpack.Encoder().encode
EXACT: Final = "!"
"""The suffix of an exact call's tag."""
HOW_TO_FIT: Final = "replog converts no value, so correct the value or its annotation"
RESULT_ERRORS: Final = (TypeError, ValueError, OverflowError)
"""What encoding a result raises if it does not fit its annotation."""
_TAG_FIELD: Final = "$tag"
"""Never encoded. With msgspec's default, no parameter could be called `type`."""
_POSITION: Final = re.compile(r" - at `\$\[(\d+)\]([^`]*)`")


class ObjectMethod:
    """A command or query of one object, with the codecs for its calls and results."""

    def __init__(self, name: str, cls: type[Replicated], noted: Exported, variables: Variables) -> None:
        """`name` is the object's name in the cluster, a dot, and the method's name.

        Raises `WrongClass`, naming the class, method, parameter and type that are not supported.
        """
        function = noted.function
        where = f"{cls.__name__}.{name.rpartition('.')[2]}"
        if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
            raise WrongClass(f"{where}: a {noted.kind} is a plain function and cannot be async; use `def`")
        if inspect.isgeneratorfunction(function):
            raise WrongClass(f"{where}: a {noted.kind} gives one result, and cannot `yield`; return a list")
        hints = method_types(cls, function, variables)
        self.kind, self.since, self.undo = noted.kind, noted.since, noted.undo
        self.needs_version_4 = hasattr(function, NEEDS_VERSION_4)
        self.needs_version_17 = hasattr(function, NEEDS_VERSION_17)
        self.renews = hasattr(function, RENEWS)
        self.frees_space = noted.frees_space
        self.name = name
        self.scope = ChainMap(dict(cls._replog_names), function.__globals__)
        """The names that the method's code can use."""
        self._signature = signature_of(function)
        parameters = list(self._signature.parameters.values())[1:]
        fields: list[tuple[str, Any]] = []
        command = Command(noted.since)
        self.codecs: list[ValueCodec] = []
        """One for each parameter."""
        for parameter in parameters:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                raise WrongClass(f"{where}: `*{parameter.name}` cannot be encoded; name each parameter, or take a list")
            hint = hints.get(parameter.name, Any)
            self.codecs.append(codec := ValueCodec(f"{where}: parameter `{parameter.name}`", hint))
            if noted.kind == "command":
                codec.model.check_keys()
            shape = codec.model.shape()
            if parameter.kind is parameter.KEYWORD_ONLY:
                command.named[parameter.name] = shape
            else:
                command.positional.append(shape)
            if parameter.default is not parameter.empty:
                command.optional.append(len(fields))
            fields.append((parameter.name, hint))
        self.parameters = tuple(name for name, _ in fields)
        self.defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        self.command = command
        """The signature, as announced to other application versions."""
        keywords = list(command.named)
        self.tag = self.name
        if noted.kind == "command":
            self.tag += f":{blake2b(encode([command.positional, command.named]), digest_size=3).hexdigest()}"
        self.arguments: type[msgspec.Struct] = msgspec.defstruct(
            function.__name__, fields, tag=self.tag, tag_field=_TAG_FIELD, array_like=True, forbid_unknown_fields=True
        )
        """The struct of a call. It has a value for every parameter, including defaults."""
        self._exact_tag = self.tag + EXACT
        self.exact_arguments: type[msgspec.Struct] = msgspec.defstruct(
            function.__name__, [], bases=(self.arguments,), tag=self._exact_tag
        )
        self.is_native = all(each.is_native for each in self.codecs)
        """Whether msgspec supports the types of all parameters."""
        self._given = self.arguments
        if self.defaults and not keywords:
            self._given = msgspec.defstruct(function.__name__, list(map(_field, parameters)))
        self.run = _by_name(function, keywords) if keywords else function
        """Takes the object, then the values of `parameters` positionally."""
        self.result_hint = result = hints.get("return", Any)
        self._result = ValueCodec(f"{where}: the result", result, "result" if noted.kind == "command" else "response")
        model = self._result.model
        self.result_shape = model.shape(with_declarations=True)
        self._upgrade_result = result_upgrader(self.result_shape)
        self.result_may_have_gaps = may_have_gaps(self.result_shape)
        """Whether `decode_result` could fill in a default; see `replog.objects.results`."""
        self.takes_records = any(each[0] in RECORDS for codec in self.codecs for each in within(codec.model.shape()))
        self._encode_plain_result: Callable[[Any], bytes] = encode if self._result.is_native else self._result.encode
        if noted.kind == "command" and self._result.is_native and (model.has_sets or model.has_floats):
            # A command's result must encode identically on all nodes, which compare them.
            self._encode_plain_result = encode_in_order if model.has_sets else encode_numbers
        self._encode_result = self._result.for_loading().encode
        self._converted_results: dict[int, ConvertedResults] = {}
        if self.is_native:
            self._decode = msgspec.msgpack.Decoder(self.arguments).decode

    @property
    def call_types(self) -> tuple[type[msgspec.Struct], type[msgspec.Struct]]:
        return self.arguments, self.exact_arguments

    def result_encoder(self, call_type: type[msgspec.Struct], cluster_version: int) -> Callable[[Any], bytes]:
        if call_type is not self.exact_arguments:
            return self._encode_plain_result
        if self.kind == "query" or (rules := rules_of(cluster_version)).keeps_values_exact:
            return self._encode_result
        if cluster_version not in self._converted_results:
            made = ConvertedResults(self._result, self._encode_plain_result, rules)
            self._converted_results[cluster_version] = made
        return self._converted_results[cluster_version].encode

    @cached_property
    def _logged_codecs(self) -> list[ValueCodec]:
        """The codecs with which a node completes and re-encodes a call that is already logged."""
        return [each.lenient() for each in self.codecs]

    @cached_property
    def _tolerant_result(self) -> Converter:
        annotated = {repr(each): each for each in self._result.model.classes}
        return tolerant_converter(
            self._result.loading_model, self._result.options, KnownClasses([annotated, self.scope])
        )

    def encode_mistyped_result(self, value: Any) -> bytes | None:
        """Encode a query's result whose items or fields contradict their annotations.

        The state can hold such values, and one of them must not make a whole listing fail. Returns
        None if the result as a whole has another type, or if a part has no encoding.
        """
        try:
            tree = self._tolerant_result.encode(value)
            data = tags.write(tree)
        except UNENCODABLE:
            return None
        is_whole = type(tree) is tags.Tagged and tree.name == tags.MISTYPED
        return data if has_mistyped(data) and not is_whole else None

    def encode_exact(self, *args: Any, **kwargs: Any) -> bytes:
        """Encode an exact call. Raises `TypeError` if an argument would not arrive unchanged."""
        return self._encode_values(self._exact_tag, self._bind(args, kwargs), self.codecs)

    def _bind(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        """The values of all `parameters`, in their order. Raises `TypeError`."""
        try:
            if not self.command.named:  # a struct binds much faster than a signature
                return _as_tuple(self._given(*args, **kwargs))
            bound = self._signature.bind(None, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}: {error}") from error
        bound.apply_defaults()
        return tuple(bound.arguments[name] for name in self.parameters)

    def _encode_values(self, tag: str, values: Sequence[Any], codecs: list[ValueCodec]) -> bytes:
        parts: list[Any] = [tag]
        try:
            for codec, value in zip(codecs, values, strict=True):
                if type(value) in codec.always_valid:
                    parts.append(value)
                else:
                    codec.decode(data := codec.encode(value))  # checks the constraints
                    parts.append(msgspec.Raw(data))
            return encode(parts)
        except OverflowError as error:
            self._check_numbers(values)
            raise TypeError(f"{self.name}: {error}") from error
        except (TypeError, ValueError) as error:
            name = self.parameters[len(parts) - 1] if len(parts) <= len(values) else "$"
            raise TypeError(f"{self.name}: {describe(error, name)}. {HOW_TO_FIT}") from error.__cause__

    def encode_call(self, call: msgspec.Struct) -> bytes:
        """The inverse of decoding."""
        if type(call) is self.arguments and self.is_native:
            return encode(call)
        return self._encode_values(str(call.__struct_config__.tag), _as_tuple(call), self._logged_codecs)

    def decode_arguments(
        self, arguments: Sequence[bytes | msgspec.Raw], *, exact: bool, cluster_version: int = NEWEST_VERSION
    ) -> msgspec.Struct:
        """Decode each argument with its codec. Raises `msgspec.DecodeError`."""
        if len(arguments) != len(self.codecs):
            raise msgspec.ValidationError(f"Expected {len(self.codecs)} arguments, got {len(arguments)}")
        is_exact = self.kind == "query" or rules_of(cluster_version).keeps_values_exact
        codecs = self.codecs if is_exact else self._logged_codecs
        values = [codec.decode(each) for codec, each in zip(codecs, arguments, strict=True)]
        return (self.exact_arguments if exact else self.arguments)(*values)

    def encode(self, *args: Any, **kwargs: Any) -> bytes:
        """Encode a plain call. Raises `TypeError` for arguments that a node would reject."""
        values = self._bind(args, kwargs)
        if not self.is_native:  # msgspec alone cannot encode its arguments
            return self._encode_values(self.tag, values, self.codecs)
        try:
            payload = encode([self.tag, *values])
            read = self._decode(payload)
            if not round_trips(encode(read), payload):
                raise TypeError(self._lost(read, payload))  # noqa: TRY301 - wrapped below like the others
        except msgspec.ValidationError as error:
            raise TypeError(f"{self.name}: {self._explain(error)}") from None
        except OverflowError as error:
            self._check_numbers(values)
            raise TypeError(f"{self.name}: {error}") from error
        except (TypeError, ValueError, RecursionError) as error:
            raise TypeError(f"{self.name}: {error}") from error
        return payload

    def _check_numbers(self, values: Sequence[Any]) -> None:
        """Raise `WrongArgument` for the parameter whose integer exceeds 64 bits."""
        for name, value in zip(self.parameters, values, strict=True):
            try:
                encode_loosely(value)
            except OverflowError:
                raise WrongArgument(f"{self.name}: `{name}`", value, "numbers from -2**63 to 2**64 - 1") from None

    def _lost(self, read: msgspec.Struct, payload: bytes) -> str:
        """Describe the argument that would lose data when decoded."""
        both = zip(self.parameters, plain(read)[1:], msgspec.msgpack.decode(payload)[1:], strict=True)
        name, now, before = next(each for each in both if not subsumes(each[1], each[2]))
        hint = inspect.formatannotation(self.arguments.__annotations__[name])
        return f"`{name}` is {before!r:.200}, and as {hint} the nodes would get {now!r:.200}; change its annotation"

    def _explain(self, error: msgspec.ValidationError) -> str:
        """The error with the parameter's name in place of its position."""

        def with_name(found: re.Match[str]) -> str:
            number = int(found[1]) - 1
            hint = inspect.formatannotation(msgspec.structs.fields(self.arguments)[number].type)
            of_class = "`object" in found.string and not found[2]  # msgspec does not say which
            return f" - in `{self.parameters[number]}{found[2]}`" + of_class * f", which must be {hint}"

        return _POSITION.sub(with_name, str(error))

    def read_foreign(self, given: dict[str, Any], *, exact: bool = True) -> msgspec.Struct | None:
        """Decode the arguments, by name, that another version of this method encoded.

        Returns None unless the call can be read in full.
        """
        if {*given, *self.defaults} != {*self.parameters}:
            return None
        if exact or not self.is_native:
            return self._read_tagged(given, exact=exact)
        try:
            values = [given[name] if name in given else plain(self.defaults[name]) for name in self.parameters]
            call = self._decode(tags.write([self.tag, *values]))
        except (TypeError, ValueError, OverflowError, RecursionError):  # msgspec's errors are among them
            return None
        return call if subsumes(plain(call)[1:], values) else None

    def _read_tagged(self, given: dict[str, Any], *, exact: bool) -> msgspec.Struct | None:
        """`read_foreign` for arguments as `tags.parse` returns them."""
        try:
            encoded = [
                tags.write(given[name]) if name in given else codec.encode(self.defaults[name])
                for name, codec in zip(self.parameters, self._logged_codecs, strict=True)
            ]
            call = self.decode_arguments(encoded, exact=exact)
            again = [codec.encode(each) for codec, each in zip(self._logged_codecs, _as_tuple(call), strict=True)]
        except (TypeError, ValueError, OverflowError, RecursionError):  # msgspec's errors are among them
            return None
        return call if all(map(round_trips_tagged, again, encoded)) else None

    def exception_of(self, failure: QueryFailed, request: bytes) -> Exception:
        """The exception that the method has raised for the call `request`."""
        return exception_of(failure, self.scope, is_exact=is_exact(request))

    def with_current_names(self, result: bytes) -> bytes:
        """Rename the fields of a result from a node with older code."""
        return result if self._upgrade_result is None else self._upgrade_result(result)

    def decode_result(self, data: bytes) -> Any:
        """Raises `TypeError` if the result does not match the method's return annotation."""
        data = self.with_current_names(data)
        try:
            return self._result.load(data)
        except msgspec.DecodeError as error:
            if has_mistyped(data):
                with suppress(msgspec.DecodeError):
                    return self._tolerant_result.decode(tags.parse(data))
            raise TypeError(
                f"{self.name} was applied, but its result does not match its annotation: {error}"
            ) from error


def methods_of(name: str, instance: Replicated) -> dict[Any, ObjectMethod]:
    """The commands and queries of the object `name`, by function. Raises `WrongClass`."""
    cls, variables = instance.__class__, type_variables(instance)
    key = ("methods", name, *variables.items())
    known: dict[Any, ObjectMethod] | None = cls._replog_known.get(key)
    if known is not None:
        return known
    found: dict[Any, ObjectMethod] = {}
    for attribute in sorted(dir(cls)):
        function = inspect.getattr_static(cls, attribute)
        noted = exported(function)
        if noted is None and exported(getattr(function, "fget", getattr(function, "__func__", None))) is not None:
            kind = type(function).__name__
            raise WrongClass(f"{cls.__name__}.{attribute}: a {kind} cannot be a command or a query; make it a method")
        if noted is not None:
            found[function] = ObjectMethod(f"{name}.{attribute}", cls, noted, variables)
    cls._replog_known[key] = found
    return found


class CallDecoder:
    """Decodes plain and exact calls of some methods. The type of a decoded call tells which."""

    def __init__(self, methods: Iterable[ObjectMethod], cluster_version: Callable[[], int]) -> None:
        self._cluster_version = cluster_version
        unique = dict.fromkeys(methods)
        native = tuple(call_type for each in unique if each.is_native for call_type in each.call_types)
        self.fast = msgspec.msgpack.Decoder(Union[native or _Nothing], ext_hook=decode_extension).decode  # noqa: UP007
        """Decodes in C, but rejects the calls that need a converter."""
        self._by_tag = {each.tag + EXACT: each for each in unique} | {
            each.tag: each for each in unique if not each.is_native
        }

    def __call__(self, payload: bytes) -> msgspec.Struct:
        """Raises `msgspec.DecodeError`."""
        try:
            call: msgspec.Struct = self.fast(payload)
        except msgspec.ValidationError:
            tag = tag_of(payload) or ""
            if tag not in self._by_tag:
                raise
            method, arguments = self._by_tag[tag], _split(payload)[1:]
            return method.decode_arguments(
                arguments, exact=tag.endswith(EXACT), cluster_version=self._cluster_version()
            )
        return call


class _AnyCall(msgspec.Struct, array_like=True):
    """The prefix that calls of all versions share."""

    tag: str


def tag_of(payload: bytes) -> str | None:
    """The tag of a call, including any suffix; None if `payload` is not a call."""
    try:
        return _decode_prefix(payload).tag
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None


def is_exact(payload: bytes) -> bool:
    return (tag_of(payload) or "").endswith(EXACT)


_decode_prefix: Final = msgspec.msgpack.Decoder(_AnyCall).decode
_split: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_as_tuple: Final = msgspec.structs.astuple


class _Nothing(msgspec.Struct, tag="", array_like=True):
    """A placeholder for the union of no calls."""


def _field(parameter: inspect.Parameter) -> Any:
    default = parameter.default
    if default is parameter.empty:
        return parameter.name
    if isinstance(default, msgspec.Struct | list | dict | set | bytearray):  # msgspec refuses mutable defaults
        return parameter.name, Any, msgspec.field(default_factory=lambda: default)
    return parameter.name, Any, default


class UnfitResult(Exception):
    """A method has returned `value`, which cannot be encoded. The cause is the codec's error."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def as_error(self, method: ObjectMethod, remedy: str = f". {HOW_TO_FIT}") -> TypeError:
        assert self.__cause__ is not None
        return TypeError(f"the result of {method.name} cannot be encoded: {describe(self.__cause__)}{remedy}")


def plain(value: Any) -> Any:
    """Round-trip `value` through msgpack."""
    return msgspec.msgpack.decode(encode(value))


def _by_name(function: Callable[..., Any], keywords: list[str]) -> Callable[..., Any]:
    """Adapt `function` so that its keyword-only parameters can be passed positionally."""
    count = len(keywords)

    @wraps(function)
    def run(instance: Replicated, *values: Any) -> Any:
        return function(instance, *values[:-count], **dict(zip(keywords, values[-count:], strict=True)))

    return run
