"""Describes and calls the objects of a node by name, with arguments in JSON."""

from __future__ import annotations

import inspect
from typing import Any

import msgspec

from replog.errors import UnknownCall
from replog.objects.calls import ObjectMethod
from replog.objects.encoding import tags
from replog.objects.encoding.json_members import annotation_text
from replog.objects.encoding.json_refusals import located
from replog.objects.encoding.json_values import NotJson, named_values
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.moments import Moment, at
from replog.objects.served import ServedObjects


def _own_lineages(machine: ServedObjects) -> dict[str, ObjectLineage]:
    return {each.name: machine.code.lineages[each.name] for each in machine.own_hosted}


def lineage_of(machine: ServedObjects, name: str) -> ObjectLineage:
    """The application's object that is or was called `name`. Raises `UnknownCall`."""
    lineages = _own_lineages(machine)
    for lineage in lineages.values():
        if name in lineage.names:
            return lineage
    raise UnknownCall(f"no object is called {name!r:.100}; there are: {', '.join(sorted(lineages))}")


def _methods(lineage: ObjectLineage) -> dict[str, ObjectMethod]:
    """The methods by name, without the private ones, which recipes use internally."""
    named = {each.name.rpartition(".")[2]: each for each in lineage.newest.hosted.methods.values()}
    return {name: each for name, each in named.items() if not name.startswith("_")}


def _hints(method: ObjectMethod) -> dict[str, Any]:
    return {name: codec.hint for name, codec in zip(method.parameters, method.codecs, strict=True)}


class JsonMethod:
    """A command or query of this node's code, found by its current or a former name."""

    def __init__(self, lineage: ObjectLineage, name: str) -> None:
        """Raises `UnknownCall`."""
        methods, current = _methods(lineage), lineage.newest.schema.method_name(name)
        if current is None or current not in methods:
            raise UnknownCall(f"{lineage.names[0]} has no method {name!r:.100}; it has: {', '.join(methods)}")
        self._method = methods[current]
        self.is_command = self._method.kind == "command"
        self._lineage, self._name = lineage, current
        self._hints = _hints(self._method)
        self._required = [name for name in self._method.parameters if name not in self._method.defaults]

    @property
    def bound(self) -> Any:
        """The method of the present instance, which the node may replace."""
        return getattr(self._lineage.newest.hosted.instance, self._name)

    def arguments(self, given: Any) -> tuple[list[Any], dict[str, Any]]:
        """The positional and keyword arguments for the parsed JSON `given`. Raises `NotJson`."""
        method = self._method
        if type(given) is not dict:
            names = ", ".join(method.parameters) or "none"
            raise NotJson(f"expected a JSON object with the arguments by name; the parameters are: {names}")
        values = named_values(given, self._hints, self._required, self.bound.__func__, "parameter")
        for name, codec in zip(method.parameters, method.codecs, strict=True):
            if name in values:
                try:
                    codec.decode(codec.encode(values[name]))  # checks the constraints, and the range of integers
                except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
                    raise located(error, name) from None
        values = method.defaults | values
        named = {name: values[name] for name in method.command.named}
        return [values[name] for name in method.parameters if name not in named], named


def untyped_result(data: bytes) -> Any:
    """Decode a result without its annotation."""
    return msgspec.msgpack.decode(tags.untagged(data))


def describe_objects(machine: ServedObjects) -> dict[str, Any]:
    """The application's objects and their methods, as this node's code defines them."""
    described = {}
    for name, lineage in _own_lineages(machine).items():
        instance = lineage.newest.hosted.instance
        methods = {each: _described(method, getattr(instance, each)) for each, method in _methods(lineage).items()}
        described[name] = {"class": type(instance).__name__, "methods": methods}
    return described


def _described(method: ObjectMethod, function: object) -> dict[str, Any]:
    parameters = [
        {"name": name, "type": annotation_text(hint)}
        | ({"default": method.defaults[name]} if name in method.defaults else {})
        for name, hint in _hints(method).items()
    ]
    result, doc = annotation_text(method.result_hint), inspect.getdoc(function) or ""
    return {"kind": method.kind, "parameters": parameters, "result": result, "doc": doc}


def state_of(lineage: ObjectLineage) -> dict[str, Any]:
    """A copy of the attributes, which later commands do not change. Raises `TypeError`."""
    hosted = lineage.active.hosted
    with at(Moment.local()):
        return hosted.state.decode(hosted.state.encode(hosted.instance))
