"""The configuration of one node process: a TOML file, then the environment over it.

::

    [cluster]                          # the same on every node: every field of replog.ClusterConfig
    cluster_id = "orders"
    [cluster.initial_members]
    n1 = "10.0.0.1:7000"
    n2 = "10.0.0.2:7000"
    n3 = "10.0.0.3:7000"

    [node]                             # this node: every field of replog.NodeConfig
    node_id = "n1"
    data_dir = "/var/lib/replog"
    bind_address = "0.0.0.0:7000"
    advertise_address = "10.0.0.1:7000"
    certificates = "/etc/replog/certificates"

    [process]                          # this program: every field of ProcessConfig
    app = "kv"                         # or "module:Class", a state machine of yours

    [etcd]                             # what etcd's clients may do: every field of EtcdOptions
    quota_bytes = 8_589_934_592

A variable ``REPLOG_`` with the field's name in capitals overrides the file (``REPLOG_NODE_ID=n2``,
``REPLOG_INITIAL_MEMBERS=n1=10.0.0.1:7000,n2=...``), so a container needs no file at all.

An unknown field in the file is refused. An unknown variable is not, because Kubernetes sets
variables named after services; `unknown_variables` finds them for a warning.
"""

from __future__ import annotations

import difflib
import tomllib
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, fields, replace
from types import UnionType
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints

from replog.compat import settings as old_settings
from replog.config import ClusterConfig, NodeConfig, check_choice, check_flag, check_whole
from replog.errors import ConfigError
from replog.exposure import writers_of_open
from replog.kv.etcd.options import EtcdOptions
from replog.server.state_machine import check_machine

PREFIX: Final = "REPLOG_"
_LOG_LEVELS = ("debug", "info", "warning", "error")
_NOT_FIELDS = ("REPLOG_ENDPOINTS", "REPLOG_DIR", "REPLOG_USER", "REPLOG_ETCD_USER")
"""Variables of the commands that talk to a cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessConfig:
    """What belongs to the program around the node."""

    app: str = "kv"
    """State machine: kv (the key-value store), or module:Class of yours."""
    log_level: str = "info"
    """Least level written to stderr: debug, info, warning or error."""
    audit_file: str = ""
    """Where the audit log goes: who came in, who was refused, what operators did.

    Empty: ``audit.log`` in the data directory. ``-``: standard error.
    """
    poll_us: int = 1_000
    """While lone reads of etcd's API follow each other within so many microseconds, the process
    does not sleep between them. That makes them sooner, and may fill a processor. 0: never.
    """
    ready_file: str = ""
    """Path of a JSON file written once the node serves: process id and addresses. Empty: none."""
    stop_with_stdin: bool = False
    """Stop cleanly when standard input ends. So a launcher that dies leaves no nodes behind."""
    insecure: bool = False
    """Speak plain text, where the node has no certificates. Then who reaches it may do everything.

    That is this machine alone, unless `insecure_anywhere` of the node is set as well.
    """

    def __post_init__(self) -> None:
        check_machine("app", self.app)
        check_choice("log_level", self.log_level, _LOG_LEVELS)
        check_whole("poll_us", self.poll_us, 0, 10_000)
        check_flag("insecure", self.insecure)


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """Everything that one node process needs to know."""

    cluster: ClusterConfig
    node: NodeConfig
    process: ProcessConfig
    etcd: EtcdOptions

    def check_plain_text(self) -> None:
        """Raise `ConfigError` if it would speak plain text, and nobody has asked for that."""
        has_certificates = self.node.certificate_files is not None
        if has_certificates and self.process.insecure:
            raise ConfigError("insecure", True, "false, as this node has certificates; or leave them out")
        if not has_certificates and not self.process.insecure:
            raise ConfigError(
                "certificates",
                "",
                "a directory with this node's certificate, in the file, in REPLOG_CERTIFICATES or with --certificates; "
                f"`replog cert node {self.node.node_id}` makes one. Or --insecure, for plain text",
            )


_SECTIONS: Final = {"cluster": ClusterConfig, "node": NodeConfig, "process": ProcessConfig, "etcd": EtcdOptions}
_KINDS: Final = {
    str: "a string",
    int: "an integer",
    float: "a number",
    bool: "true or false",
    Mapping: 'a table of node = "host:port"',
}

_T = TypeVar("_T")


def load(path: str | None, environment: Mapping[str, str]) -> Configuration:
    """The configuration in the file at `path` (None: the environment alone).

    Raises `ConfigError`, which names file or variable, field, value and what is allowed.
    """
    document = _read(path) if path is not None else {}
    for section in document:
        if section not in _SECTIONS:
            raise ConfigError(f"{path}: [{section}]", section, _nearest(section, tuple(_SECTIONS)))
    cluster = _section("cluster", ClusterConfig, document, path, environment)
    node = _section("node", NodeConfig, document, path, environment)
    listed = cluster.initial_members.get(node.node_id)
    is_bound = "bind_address" in document.get("node", {}) or PREFIX + "BIND_ADDRESS" in environment
    if listed is not None and not is_bound:
        node = replace(node, bind_address=listed)  # where the others will look for it
    process = _section("process", ProcessConfig, document, path, environment)
    etcd = _section("etcd", EtcdOptions, document, path, environment)
    return Configuration(cluster=cluster, node=node, process=process, etcd=etcd)


def known_variables(environment: Mapping[str, str]) -> list[str]:
    """Variables that configure a node."""
    known = {PREFIX + name.upper() for section in _SECTIONS.values() for name in _field_kinds(section)}
    return sorted(known & environment.keys())


def unknown_variables(environment: Mapping[str, str]) -> list[str]:
    """Variables that begin with ``REPLOG_`` and name no field."""
    mine = {name for name in environment if name.startswith(PREFIX)}
    return sorted(mine - {*known_variables(environment), *_NOT_FIELDS})


def _read(path: str) -> dict[str, Any]:
    try:
        with open(path, "rb") as file:
            if reason := writers_of_open(file.fileno()):  # they could name any program as `app`
                raise ConfigError("config file", path, f"a file that no other user can change; {reason}: chmod go-w")
            return tomllib.load(file)
    except OSError as error:
        raise ConfigError("config file", path, f"a file that can be read ({error.strerror})") from None
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ConfigError("config file", path, f"TOML ({error})") from None


def _section(
    name: str, section_type: type[_T], document: Mapping[str, Any], path: str | None, environment: Mapping[str, str]
) -> _T:
    """The frozen config of one section: defaults, then the file, then the environment."""
    kinds = _field_kinds(section_type)
    current = tuple(each for each in kinds if each not in old_settings.KINDS)
    values: dict[str, Any] = {}
    sources: dict[str, str] = {}
    table = document.get(name, {})
    if not isinstance(table, dict):
        raise ConfigError(f"{path}: {name}", table, f"a table [{name}]")
    for field_name, value in table.items():
        source = f"{path}: {name}.{field_name}"
        if field_name not in kinds:
            raise ConfigError(source, field_name, _nearest(field_name, current))
        _check_kind(source, value, kinds[field_name])
        values[field_name], sources[field_name] = value, source
    for field_name, kind in kinds.items():
        variable = PREFIX + field_name.upper()
        if variable in environment:
            values[field_name], sources[field_name] = _parse(variable, environment[variable], kind), variable
    old_settings.resolve_renamed(values, environment)
    process = document.get("process")
    is_plain_text = PREFIX + "INSECURE" in environment or (isinstance(process, dict) and "insecure" in process)
    _check_required(name, section_type, values, path, is_plain_text=is_plain_text)
    try:
        return section_type(**values)
    except ConfigError as error:
        field_name, dot, rest = error.field.partition(".")
        source = sources.get(field_name, f"{name}.{field_name}")
        raise ConfigError(source + dot + rest, error.value, error.allowed) from None


def _field_kinds(section_type: type) -> dict[str, type]:
    """Plain type by field name: str, int, float, bool or Mapping. Of several types the first."""
    hints = {
        name: get_args(hint)[0] if get_origin(hint) is UnionType else hint
        for name, hint in get_type_hints(section_type).items()
    }
    names = [field.name for field in fields(section_type) if not field.name.startswith("_")]
    kinds = {name: get_origin(hints[name]) or hints[name] for name in names}
    return kinds | old_settings.KINDS if section_type is NodeConfig else kinds


def _check_required(
    name: str,
    section_type: type,
    values: Mapping[str, Any],
    path: str | None,
    *,
    is_plain_text: bool,
) -> None:
    """Raise `ConfigError` with all that a node lacks, and not only the first of it."""
    missing = [
        field.name
        for field in fields(section_type)
        if field.name not in values and field.default is MISSING and field.default_factory is MISSING
    ]
    if not missing:
        return
    if section_type is NodeConfig and not is_plain_text and not values.keys() & {"certificates", "tls_certificate"}:
        missing.append("certificates")
    where = f"[{name}] of {path}" if path is not None else "the configuration"
    variables = ", ".join(PREFIX + field_name.upper() for field_name in missing)
    allowed = f"{'a value' if len(missing) == 1 else 'values'} in {where} or in {variables}"
    if missing[-1] == "certificates":
        allowed += " (or --insecure, for plain text)"
    raise ConfigError(", ".join(f"{name}.{field_name}" for field_name in missing), None, allowed)


def _check_kind(source: str, value: object, kind: type) -> None:
    """TOML has kinds of its own; true is no integer here."""
    right = (
        isinstance(value, Mapping) if kind is Mapping else type(value) is kind or (kind is float and type(value) is int)
    )
    if not right:
        raise ConfigError(source, value, _KINDS[kind])
    if isinstance(value, Mapping):
        for key, item in value.items():
            if not isinstance(item, str):
                raise ConfigError(f"{source}.{key}", item, "a string host:port")


def _parse(variable: str, text: str, kind: type) -> object:
    """The value of a variable as its field wants it."""
    if kind is str:
        return text
    if kind is bool:
        if text.lower() not in ("true", "false", "1", "0"):
            raise ConfigError(variable, text, "true or false")
        return text.lower() in ("true", "1")
    if kind is Mapping:
        return _parse_members(variable, text)
    try:
        return kind(text)
    except ValueError:
        raise ConfigError(variable, text, _KINDS[kind]) from None


def _parse_members(variable: str, text: str) -> dict[str, str]:
    members: dict[str, str] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        node, equals, address = part.partition("=")
        if not equals or node in members:
            raise ConfigError(variable, text, "node=host:port, one for each node, separated by commas")
        members[node] = address
    return members


def _nearest(name: str, known: tuple[str, ...]) -> str:
    near = difflib.get_close_matches(name, known, n=1)
    return (f"{near[0]} (nearest), or one of " if near else "one of ") + ", ".join(known)


def render(configuration: Mapping[str, Mapping[str, object]]) -> str:
    """A TOML file with these sections: strings, numbers, booleans, and tables of strings."""
    lines: list[str] = []
    for section, values in configuration.items():
        lines.append(f"[{section}]")
        tables = {name: value for name, value in values.items() if isinstance(value, Mapping)}
        lines += [f"{name} = {_render_value(value)}" for name, value in values.items() if name not in tables]
        for name, table in tables.items():
            lines += [
                "",
                f"[{section}.{name}]",
                *(f"{_render_value(key)} = {_render_value(value)}" for key, value in table.items()),
            ]
        lines.append("")
    return "\n".join(lines)


def _render_value(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return repr(value)
    assert isinstance(value, str)
    escaped = "".join(f"\\u{ord(c):04x}" if ord(c) < 32 or c in '"\\' or ord(c) == 127 else c for c in value)
    return f'"{escaped}"'
