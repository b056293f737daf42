"""`ValueCodec`: encodes a value so that it arrives equal and of the same type, or refuses it.

msgspec does the work for values that it encodes without loss, which is the common case. Other
values are converted in Python (`replog.objects.encoding.converters`) and tagged
(`replog.objects.encoding.tags`). Decoding creates only standard types and the classes that the
annotation names, and imports nothing.
"""

from __future__ import annotations

from contextlib import suppress
from copy import copy
from functools import cached_property
from typing import Any, Final

import msgspec

from replog.objects.encoding import tags
from replog.objects.encoding.converters import (
    PLAIN,
    Anything,
    Mismatch,
    Options,
    Role,
)
from replog.objects.encoding.loading import runs_code
from replog.objects.encoding.model import TypeModel

_encode_known: Final = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode
"""Encodes what msgspec knows. The output is valid only for a value that `Converter.fits`."""
UNENCODABLE: Final = (TypeError, ValueError, OverflowError, RecursionError, AttributeError)
"""What encoding or decoding a value may raise. msgspec's errors are among these."""
_BULK_BYTES: Final = 256
"""From this size on, decoding all values of a path together is faster."""


class ValueCodec:
    """Encodes and decodes the values of one annotation."""

    def __init__(self, where: str, hint: Any, role: Role = "argument", *, is_lenient: bool = False) -> None:
        """Raises `WrongClass`, which begins with `where`, if the type is not supported.

        `is_lenient` is described in `Options`.
        """
        self._where, self.hint = where, hint
        self.options = Options(role, sorts_sets=role == "result", is_lenient=is_lenient)  # nodes compare results
        self.options.misreads_numbers = is_lenient
        # Whether a state or a command's result can be encoded decides the outcome of commands.
        self.options.takes_extensions = role in ("argument", "response") or (role == "result" and not is_lenient)
        self.model = model = TypeModel(where, hint, self.options)
        self._root, self.is_native = model.root, model.is_native
        self._native = msgspec.msgpack.Decoder(hint, ext_hook=decode_extension).decode if self.is_native else None
        self._unchecked = self._root.unchecked
        self.always_valid = self._unchecked & PLAIN if not model.has_constraints else frozenset[type]()
        """Values of these types need neither `encode` nor validation."""
        self._verifies = model.has_post_init and role in ("argument", "result")
        self.options.sorts_sets |= model.has_post_init and role != "state"
        self._runs_code = any(map(runs_code, model.classes))

    def lenient(self) -> ValueCodec:
        """The codec with the rules that logs up to cluster version 16 need; see `Options`."""
        return ValueCodec(self._where, self.hint, self.options.role, is_lenient=True)

    def for_loading(self) -> ValueCodec:
        """A copy that encodes for a reader who uses `load`, so that hooks do not matter."""
        made = copy(self)
        made._verifies = False
        return made

    def encode(self, value: Any) -> bytes:
        """Raises `TypeError`, `ValueError` or `OverflowError` unless `value` can arrive unchanged.

        The `ValueError` is usually a `Mismatch`, which has the path to the offending part.
        """
        if type(value) in self._unchecked:
            return _encode_known(value)
        try:
            data = self._encode(value)
            if self._verifies and self._encode(self.decode(data)) != data:
                raise Mismatch("a __post_init__ would change this value; it runs again when the value is decoded")
        except RecursionError:
            raise Mismatch("the value contains itself, or is nested too deeply") from None
        return data

    def store_defaults(self, decoded: Any) -> None:
        """Give the dataclasses in `decoded` the constant defaults of the fields that were missing.

        msgspec leaves them to the class attribute, which makes `encode` several times slower.
        """
        self.options.stores_defaults = True
        try:
            with suppress(RecursionError):
                self._root.fits_one(decoded)
        finally:
            self.options.stores_defaults = False

    def sorting_sets(self) -> ValueCodec:
        """Return a codec that encodes equal sets alike. It compiles the type again."""
        codec = ValueCodec(self._where, self.hint, self.options.role)
        codec.options.sorts_sets, codec.options.takes_extensions = True, self.options.takes_extensions
        return codec

    def _encode(self, value: Any) -> bytes:
        try:
            data = _encode_known(value)  # first, because `fits` would not end on a cycle
        except (AttributeError, TypeError, ValueError, OverflowError):  # a converter may do better
            data = None
        if data is not None and self._root.fits_one(value):
            return data
        return tags.write(self._root.encode(value))

    def decode(self, data: bytes | msgspec.Raw) -> Any:
        """Decode tagged or untagged data. Raises `msgspec.DecodeError`."""
        if self._native is None:
            return self._root.decode(tags.parse(data))
        try:
            return self._native(data)
        except msgspec.ValidationError:
            tree = tags.parse(data)
            if not any(tags.tag_names(tree)):
                raise
        return self._root.decode(tree)

    def load(self, data: bytes | msgspec.Raw) -> Any:
        """Like `decode`, but each field comes back as it was encoded, whatever its class does."""
        if not self._runs_code and (self.is_native or len(data) < _BULK_BYTES):
            return self.decode(data)
        root, tree = self.loading_model.root, tags.parse(data)
        if len(data) >= _BULK_BYTES:
            with suppress(Mismatch):  # the slower way finds its path
                return root.decode_all([tree])[0]
        return root.decode(tree)

    @cached_property
    def loading_model(self) -> TypeModel:
        return TypeModel(self._where, self.hint, self.options, keeps_stored=True)


def decode_extension(code: int, data: memoryview) -> Any:
    """The `ext_hook` with which msgspec decodes the tags of values that are declared as `Any`."""
    return _ANYTHING.decode(tags.parse_extension(code, data))


_ANYTHING: Final = Anything(Options("argument", sorts_sets=False))


def describe(error: BaseException, where: str = "$") -> str:
    """The message of an error from `ValueCodec`, with the path to the offending part."""
    path = getattr(error, "path", "")
    return f"{error} - in `{where}{path}`" if path or where != "$" else str(error)
