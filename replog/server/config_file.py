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

    [etcd]                             # the etcd API: every field of EtcdOptions
    quota_bytes = 8_589_934_592

    [app]                              # the settings of the application's services

A variable ``REPLOG_`` with the field's name in capitals overrides the file (``REPLOG_NODE_ID=n2``,
``REPLOG_INITIAL_MEMBERS=n1=10.0.0.1:7000,n2=...``), so a container needs no file at all. An
empty variable clears a setting that may be empty, and otherwise counts as unset.

Both sources go through `replog.validation.parsing`. The name of a field says what it holds
(`_PARSERS`).

An unknown field in the file is refused. An unknown variable is refused only if it is that of a
removed setting or resembles a setting (`check_spelling`), because Kubernetes sets variables named
after services.
"""

from __future__ import annotations

import difflib
import math
import re
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, replace
from functools import partial
from types import UnionType
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints
from urllib.parse import urlsplit

from replog.config import (
    REMOVED_SETTINGS,
    AppSources,
    ClusterConfig,
    NodeConfig,
    check_choice,
    check_flag,
    check_range,
    check_whole,
    refuse_removed,
)
from replog.errors import ConfigError
from replog.kv.disk import CACHE_BYTES_DEFAULT, CACHE_BYTES_RANGE
from replog.kv.etcd.options import EtcdOptions
from replog.server.state_machine import KEY_VALUE, SERVICES, check_machine
from replog.system.permissions import writers_of_open
from replog.text import decoding
from replog.validation import app_settings, parsing

PREFIX: Final = "REPLOG_"
ONE_RECIPIENT: Final = PREFIX + "BACKUP_RECIPIENT"
REMOVED_VARIABLES: Final = {PREFIX + name.upper(): name for name in REMOVED_SETTINGS}
_RESEMBLANCE: Final = 0.85
"""One wrong character in a name of seven reaches it."""
_NOT_FIELDS = ("REPLOG_ENDPOINTS", "REPLOG_DIR", "REPLOG_USER", "REPLOG_ETCD_USER")
"""Variables of the commands that talk to a cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessConfig:
    """Settings of the `replog serve` process."""

    app: str = "kv"
    """State machine: kv (key-value store), sql, events (event log), or module:Class of yours."""
    storage: str = "memory"
    """Engine of the key-value store: memory, or disk for more data than fits in memory.

    `disk` needs the extra of that name. The nodes of a cluster may use different engines.
    """
    storage_cache_bytes: int = CACHE_BYTES_DEFAULT
    """Size of the disk engine's read cache. The operating system's page cache adds to it."""
    sql_read_seconds_max: float = 0.0
    """Seconds after which the SQL service interrupts a read of any client; 0 means no limit."""
    log_level: str = "info"
    """Minimum level logged to stderr: debug, info, warning or error."""
    log_format: str = "text"
    """Format of the log on stderr: text, or json for one object per line."""
    audit_file: str = ""
    """Path of the audit log, which records sessions, rejected requests and admin calls.

    Empty means ``audit.log`` in the data directory; ``-`` means standard error.
    """
    otlp_endpoint: str = ""
    """URL of an OTLP/HTTP collector for traces, such as `http://localhost:4318`.

    It needs the extra `otel`. A URL without a path gets `/v1/traces`. If it is empty, only
    `OTEL_EXPORTER_OTLP_ENDPOINT` enables traces.
    """
    trace_sample_percent: int = 1
    """Share of the requests without a trace context that are traced. Others follow their caller."""
    poll_us: int = 0
    """Busy-poll window in microseconds; 0 disables it.

    While unbatched etcd API reads arrive within this interval of each other, the process does not
    sleep between them. This lowers latency, but can use a full CPU core.
    """
    ready_file: str = ""
    """Path of a JSON file written once the node serves: process id and addresses. Empty: none."""
    stop_with_stdin: bool = False
    """Shut down when standard input closes, so that a dead launcher leaves no orphans."""
    insecure: bool = False
    """Allow a node without certificates to serve plaintext, with no authentication.

    It is limited to loopback addresses unless the node's `insecure_anywhere` is also set. An
    embedded node takes it as `NodeConfig(insecure=True)`.
    """

    def __post_init__(self) -> None:
        check_machine("app", self.app)
        check_choice("storage", self.storage, ("memory", "disk"))
        if self.storage == "disk" and self.app != KEY_VALUE:
            raise ConfigError("storage", self.storage, "memory, because only the key-value store has a disk engine")
        check_whole("storage_cache_bytes", self.storage_cache_bytes, *CACHE_BYTES_RANGE)
        check_range("sql_read_seconds_max", self.sql_read_seconds_max, 0, math.inf)
        check_choice("log_level", self.log_level, parsing.LOG_LEVELS)
        check_choice("log_format", self.log_format, ("text", "json"))
        if self.otlp_endpoint and not _is_http_url(self.otlp_endpoint):
            raise ConfigError("otlp_endpoint", self.otlp_endpoint, "a URL such as http://localhost:4318")
        check_whole("trace_sample_percent", self.trace_sample_percent, 0, 100)
        check_whole("poll_us", self.poll_us, 0, 10_000)
        check_flag("insecure", self.insecure)


def _is_http_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        return url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0 and not re.search(r"\s", text)
    except ValueError:
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The complete configuration of a node process."""

    cluster: ClusterConfig
    node: NodeConfig
    process: ProcessConfig
    etcd: EtcdOptions

    def check_plain_text(self) -> None:
        """Raise `ConfigError` unless exactly one of certificates and `insecure` is set."""
        has_certificates = self.node.certificate_files is not None
        if has_certificates and self.process.insecure:
            raise ConfigError("insecure", True, "false, as this node has certificates; or leave them out")
        if not has_certificates and not self.process.insecure:
            raise ConfigError(
                "certificates",
                "",
                "a directory with this node's certificate, in the file, in REPLOG_CERTIFICATES or with --certificates; "
                f"`replog cert node {self.node.node_id}` issues one. Or --insecure, for plaintext",
            )


_SECTIONS: Final = {"cluster": ClusterConfig, "node": NodeConfig, "process": ProcessConfig, "etcd": EtcdOptions}
_Parser = Callable[[str, object], object]


def _app(source: str, value: object) -> str:
    name = parsing.string(source, value)
    return name.lower() if name.lower() in SERVICES else name


def _code_version(source: str, value: object) -> object:
    """`NodeConfig` converts a number or a date."""
    return parsing.string(source, value) if isinstance(value, str) else value


def _keyword(source: str, value: object) -> str:
    """An enumerated value, which its section validates."""
    return re.sub("[-_]", "", parsing.string(source, value).lower())


def _list(source: str, value: object) -> list[str]:
    is_empty = isinstance(value, str) and re.fullmatch(r"\[\s*\]", parsing.trim(value))
    return [] if is_empty else parsing.items(source, value)


def _recipients(source: str, value: object) -> list[str]:
    """An empty item, as from an unset template variable, is kept so that it is refused."""
    if isinstance(value, list):
        return [key for each in value for key in parsing.items(source, each) or [""]]
    return _list(source, value)


def _seeds(source: str, value: object) -> tuple[str, ...]:
    """Addresses. An item may be written as in `initial_members`, whose node id is then ignored."""
    return tuple(parsing.address(source, re.sub(r"^[\w.-]+=", "", item)) for item in _list(source, value))


_PARSERS: Final[Mapping[str, _Parser]] = {
    "app": _app,
    "code_version": _code_version,
    "join": _seeds,
    "discard": _list,
    "backup_recipients": _recipients,
    "log_level": parsing.log_level,
    "length_encoding|checksum_type|sync_mode|log_format|storage": _keyword,
    "data_dir|certificates|tls_.*|.*_file": parsing.path,
    "advertise_address": parsing.address,
    ".*_address": partial(parsing.address, default_host=parsing.ALL_INTERFACES),
    ".*_bytes_per_second": parsing.rate,
    ".*_bytes(_max|_min)?": parsing.size,
    ".*_seconds(_max|_min)?": parsing.duration,
    ".*_ms": partial(parsing.whole_duration, unit="ms"),
    ".*_us": partial(parsing.whole_duration, unit="us"),
    ".*_ticks(_max|_min)?": partial(parsing.integer, unit="ticks"),
    ".*_percent": partial(parsing.integer, unit="%"),
}
"""By the pattern of a field's name; the first one that matches counts."""
_PARSERS_BY_TYPE: Final[Mapping[type, _Parser]] = {
    str: parsing.string,
    int: parsing.integer,
    bool: parsing.boolean,
    Mapping: parsing.members,
}

_T = TypeVar("_T")


def load(path: str | None, environment: Mapping[str, str]) -> Configuration:
    """The configuration in the file at `path` (None: the environment alone).

    Raises `ConfigError`, which names file or variable, field, value and what is allowed.
    """
    environment = _respelled(environment)
    document = _normalized(_read(path), f"{path}: ") if path is not None else {}
    for section, table in document.items():
        if section not in _SECTIONS and not (section == app_settings.SECTION and isinstance(table, dict)):
            allowed = _elsewhere(section) or parsing.nearest(section, (*_SECTIONS, app_settings.SECTION))
            raise ConfigError(f"{path}: [{section}]", section, allowed)
        if not isinstance(table, dict):
            raise ConfigError(f"{path}: {section}", table, f"a table [{section}]")
        document[section] = _normalized(table, f"{path}: {section}.")
    of_app = AppSources(path, app_settings.variables_in(environment))
    environment = {name: text for name, text in environment.items() if _is_set(name, text)}
    for variable, name in REMOVED_VARIABLES.items():
        if variable in environment:
            refuse_removed(name, variable, environment[variable])
    cluster = _section("cluster", ClusterConfig, document, path, environment)
    node = _section("node", NodeConfig, document, path, environment)
    node = replace(node, app_settings=document.get(app_settings.SECTION, {}), _replog_app_sources=of_app)
    node.check_seeds(cluster)
    listed = cluster.initial_members.get(node.node_id)

    def is_given(name: str) -> bool:
        return name in document.get("node", {}) or PREFIX + name.upper() in environment

    if listed is not None and not is_given("bind_address"):
        node = replace(node, bind_address=listed)  # the address that its peers dial
    if not is_given("memory_limit_from_cgroup"):
        node = replace(node, memory_limit_from_cgroup=True)
    process = _section("process", ProcessConfig, document, path, environment)
    node = replace(node, insecure=process.insecure)
    etcd = _section("etcd", EtcdOptions, document, path, environment)
    return Configuration(cluster=cluster, node=node, process=process, etcd=etcd)


def effective_values(configuration: Configuration) -> dict[str, dict[str, object]]:
    """Every setting by section, in the form that `render` takes."""
    sections = {name: getattr(configuration, name) for name in _SECTIONS}
    return {
        name: {each: getattr(section, each) for each in _field_kinds(type(section))}
        for name, section in sections.items()
    }


def all_variables() -> list[str]:
    """The variable of every setting."""
    return sorted(PREFIX + name.upper() for section in _SECTIONS.values() for name in _field_kinds(section))


def known_variables(environment: Mapping[str, str]) -> list[str]:
    """Variables that configure a node."""
    return [name for name in all_variables() if name in environment]


def unknown_variables(environment: Mapping[str, str]) -> list[str]:
    """Variables that begin with ``REPLOG_`` and name no field, except the application's."""
    mine = {name for name in environment if name.startswith(PREFIX)} & _respelled(environment).keys()
    return sorted(mine - {*all_variables(), *REMOVED_VARIABLES, *_NOT_FIELDS, *app_settings.variables_in(environment)})


def check_spelling(environment: Mapping[str, str]) -> None:
    """Raise `ConfigError` for a misspelt variable, which could leave backups unencrypted."""
    settings = [name.removeprefix(PREFIX) for name in all_variables()]
    for name in unknown_variables(environment):
        if meant := difflib.get_close_matches(name.removeprefix(PREFIX), settings, n=1, cutoff=_RESEMBLANCE):
            # The value is not shown, as it may be a secret.
            raise ConfigError(name, "...", f"no such variable; rename it to {PREFIX}{meant[0]}, or unset it")


def _respelled(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Accept the spelling of `--backup-recipient`: ignoring it would leave backups unencrypted."""
    found = dict(environment)
    if found.get(ONE_RECIPIENT) and not found.get(ONE_RECIPIENT + "S"):
        found[ONE_RECIPIENT + "S"] = found.pop(ONE_RECIPIENT)
    return found


def read_text(path: str) -> str:
    """Return the text of a configuration file. Raises `ConfigError`."""
    try:
        with open(path, "rb") as file:
            if reason := writers_of_open(file.fileno()):  # they could name any program as `app`
                raise ConfigError("config file", path, f"a file that no other user can change; {reason}: chmod go-w")
            return decoding.decode(file.read())
    except OSError as error:
        raise ConfigError("config file", path, f"a file that can be read ({error.strerror})") from None
    except decoding.NotText as error:
        raise ConfigError("config file", path, f"text in UTF-8; {error}") from None


def _read(path: str) -> dict[str, Any]:
    text = read_text(path)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError("config file", path, f"TOML ({error}){_syntax_advice(text, str(error))}") from None


def _syntax_advice(text: str, error: str) -> str:
    """The line that tomllib complains of, and its likely cause."""
    number = re.search(r"at line (\d+)", error)
    line = (text.split("\n")[int(number[1]) - 1] if number else text.rstrip().rpartition("\n")[2]).strip(" \t")[:200]
    causes = {
        "[“”‘’„]": "use straight quotes",
        "\u00a0": "replace the no-break spaces by plain ones",
        r'=\s*"[^"]*\\': "a backslash needs single quotes around the value",
        r"^(;|//)": "comments begin with #",
        r"^[\w-]+\s*:": "write name = value",
        r"=\s*(#|$)": "the value is missing",
        r"""^[\w.-]+\s*=\s*(?!["'\[{\s])""": "put the value in quotes",
    }
    advice = next((each for pattern, each in causes.items() if re.search(pattern, line)), "")
    return f": {line!r}" + (f"; {advice}" if advice and "overwrite" not in error else "")


def _normalized(table: Mapping[str, Any], where: str) -> dict[str, Any]:
    """`table` with names such as ``Node-ID`` written as ``node_id``."""
    found: dict[str, Any] = {}
    for written, value in table.items():
        name = written.lower().replace("-", "_")
        if name in found:
            raise ConfigError(where + name, written, "one value; it is set twice, in different spellings")
        found[name] = value
    return found


def _elsewhere(name: str) -> str:
    """Advice for a field that is in the wrong section; empty: `name` is no field."""
    homes = [section for section, section_type in _SECTIONS.items() if name in _field_kinds(section_type)]
    return f"this setting only under [{homes[0]}]" if homes else ""


def _is_set(variable: str, text: str) -> bool:
    return variable.startswith(PREFIX) and bool(parsing.trim(text) or _may_be_empty(variable[len(PREFIX) :].lower()))


def _may_be_empty(name: str) -> bool:
    defaults = {field.name: field.default for section in _SECTIONS.values() for field in fields(section)}
    return name in ("initial_members", "join", "discard") or defaults.get(name) == ""


def _section(
    name: str, section_type: type[_T], document: Mapping[str, Any], path: str | None, environment: Mapping[str, str]
) -> _T:
    """The frozen config of one section: defaults, then the file, then the environment."""
    kinds = _field_kinds(section_type)
    values: dict[str, Any] = {}
    sources: dict[str, str] = {}
    for field_name, value in document.get(name, {}).items():
        source = f"{path}: {name}.{field_name}"
        if field_name not in kinds:
            refuse_removed(field_name, source, value)
            raise ConfigError(source, field_name, _elsewhere(field_name) or parsing.nearest(field_name, tuple(kinds)))
        values[field_name], sources[field_name] = value, source
    for field_name in kinds:
        variable = PREFIX + field_name.upper()
        if variable in environment:
            values[field_name], sources[field_name] = environment[variable], variable
    values = {each: _parse(sources[each], each, kinds[each], value) for each, value in values.items()}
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
    """Plain type by field name, such as str, bool or Mapping. Of several types the first."""
    hints = {
        name: get_args(hint)[0] if get_origin(hint) is UnionType else hint
        for name, hint in get_type_hints(section_type).items()
    }
    names = [field.name for field in fields(section_type) if field.repr]  # the others are not in this section
    return {name: get_origin(hints[name]) or hints[name] for name in names}


def _check_required(
    name: str, section_type: type, values: Mapping[str, Any], path: str | None, *, is_plain_text: bool
) -> None:
    """Raise `ConfigError` that names all missing required settings."""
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
        allowed += " (or --insecure, for plaintext)"
    raise ConfigError(", ".join(f"{name}.{field_name}" for field_name in missing), None, allowed)


def _parse(source: str, name: str, kind: type, value: object) -> object:
    """The value of a field, from the file or from a variable."""
    if kind is str and isinstance(value, str) and not parsing.trim(value) and _may_be_empty(name):
        return ""
    by_name = (parser for pattern, parser in _PARSERS.items() if re.fullmatch(pattern, name))
    return (next(by_name, None) or _PARSERS_BY_TYPE[kind])(source, value)


def render(configuration: Mapping[str, Mapping[str, object]]) -> str:
    """A TOML file with these sections: scalars, and lists and tables of strings."""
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
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_render_value, value))}]"
    assert isinstance(value, str)
    escaped = "".join(f"\\u{ord(c):04x}" if ord(c) < 32 or c in '"\\' or ord(c) == 127 else c for c in value)
    return f'"{escaped}"'
