"""Generates the reference sections of the documentation from the code, as Markdown.

A page requests a section with a line such as `<!-- generated: metrics -->`. The pages in
`docs/reference` also store the result, up to `<!-- end -->`, so that they are readable in a clone.
This module does not need Zensical, so the default tests can check it.
"""

from __future__ import annotations

import argparse
import ast
import dataclasses
import inspect
import json
import pkgutil
import re
import textwrap
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import typer
from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import Metric

import replog
from replog._exports import public_names
from replog.cli.main import make_app
from replog.events import EventLogService
from replog.kv import EtcdApi, KeyValueStore
from replog.kv.etcd.options import EtcdOptions
from replog.node.metrics.collector import NodeCollector
from replog.server import config_file
from replog.sqlite import SQLService
from replog.testing import command as testing_cli
from replog.testing.shell import VirtualCluster, run
from replog.wal.metrics import WalMetrics

ROOT: Final = Path(__file__).resolve().parents[2]
PACKAGES: Final = (
    "replog",
    "replog.objects",
    "replog.kv",
    "replog.events",
    "replog.blocking",
    "replog.client",
    "replog.backup",
    "replog.restore",
    "replog.service",
    "replog.tracing",
    "replog.testing",
    "replog.sqlite",
    "replog.sqlite.dbapi",
    "replog.wal",
    "replog.raft",
)
"""The packages with an API page. `replog.errors` is covered by the page of errors."""
TASKS: Final = {
    "Run a node": "Node ThreadedNode ClusterConfig NodeConfig CertificateFiles",
    "Connect to a cluster": "ReplogClient",
    "Replicate objects": "Replicated command query named Change register_type renamed_from removed migration",
    "Write a state machine": "StateMachine Entry CommandError BytesSnapshot SnapshotWriter DiskStateMachine Checkpoint",
    "Extend a state machine": "LongPolling UsesWallClock HasMetrics HasStateFiles StateFile",
    "Change the members": "Membership Member AddLearner AddVoter RemoveNode UpdateMember",
    "Inspect a node": "NodeStatus Role EntryId EntryKind SnapshotMeta",
}
"""The exports of `replog`. Each other package serves one task."""
ENTRY_POINTS: Final = (
    "KeyValueClient KeyValueLock KeyValueStore Catalog cluster check_state_machine SQLiteStateMachine open Log RaftCore"
    " Ready EventLog"
)
"""These come first in their packages."""
SUMMARIZED_PACKAGES: Final = ("replog.raft",)
"""The overview describes only the entry points of these packages, and names their other exports."""
COMMON_SETTINGS: Final = """
    cluster_id initial_members node_id data_dir bind_address advertise_address join expected_size certificates
    memory_limit_bytes caller_bytes_max backup_to backup_retention_seconds backup_recipients leader_priority
    cluster_version_max app storage storage_cache_bytes log_level log_format otlp_endpoint insecure quota_bytes
"""
SHARED_OPTION_USES: Final = 5
"""An option that this many commands have is described once, instead of under each of them."""
CLUSTER_OPTIONS: Final = ("--endpoints", "--dir", "--certificates", "--env", "--json")
"""The shared options that nearly every command for a running cluster takes, named as a group."""


class Undocumented(Exception):
    """A setting, metric, error, command or option has no description."""


def expand(page: str) -> str:
    """Fill in or refresh the section after each `<!-- generated: NAME -->` line of a page."""
    return re.sub(
        r"(?ms)^(<!-- generated: (\w+) -->)$(?:(?:(?!^<!--).)*^<!-- end -->)?",
        lambda marker: f"{marker[1]}\n\n{_section(marker[2])}\n\n<!-- end -->",
        page,
    )


@cache
def _section(name: str) -> str:
    return "\n\n".join(_SECTIONS[name]())


def _described(name: str, description: str | None) -> str:
    """The description as Markdown. Raises `Undocumented` if there is none."""
    if not description or not description.strip():
        raise Undocumented(f"{name} has no description")
    parts = re.split(r"(`+[^`]*`+|^ {4}.*$)", inspect.cleandoc(description), flags=re.MULTILINE)
    parts[::2] = [re.sub(r"([*\[])", r"\\\1", prose).replace("<", "&lt;") for prose in parts[::2]]
    return "".join(parts)


def _table(header: tuple[str, ...], rows: list[tuple[str, ...]]) -> str:
    cells = [[" ".join(cell.split()).replace("|", "\\|") for cell in row] for row in rows]
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---"] * len(header), *cells])


# -- Configuration --------------------------------------------------------------------------------


def settings() -> Iterator[str]:
    entries = dict(each for section, values in config_file._SECTIONS.items() for each in settings_of(section, values))
    yield "## Common settings"
    yield from map(entries.pop, COMMON_SETTINGS.split())
    yield "## Expert settings"
    yield "The defaults suit most clusters."
    yield from entries.values()


def settings_of(section: str, values: Any) -> Iterator[tuple[str, str]]:
    """The name and entry of each field of the dataclass `values`, from its attribute docstring."""
    (definition,) = ast.parse(textwrap.dedent(inspect.getsource(values))).body
    assert isinstance(definition, ast.ClassDef)
    docstrings = {
        ast.unparse(statement.target): str(following.value.value)
        for statement, following in pairwise(definition.body)
        if isinstance(statement, ast.AnnAssign)
        and isinstance(following, ast.Expr)
        and isinstance(following.value, ast.Constant)
    }
    for field in dataclasses.fields(values):
        if field.repr:
            facts = f"Section `[{section}]` · variable `{config_file.PREFIX}{field.name.upper()}` · {_default(field)}"
            description = _described(f"the setting {section}.{field.name}", docstrings.get(field.name))
            yield field.name, f"### `{field.name}`\n\n{facts}\n\n{description}"


def _default(field: dataclasses.Field[Any]) -> str:
    value = field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
    if value is dataclasses.MISSING:
        return "**required**"
    text = f"default `{json.dumps(value)}`"
    if "_bytes" in field.name and value:
        for unit, size in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
            if value % size == 0:
                return f"{text} ({value // size} {unit})"
    return text


# -- Metrics --------------------------------------------------------------------------------------


def node_metrics() -> Iterator[str]:
    yield run(_node_metrics(), seed=1)


async def _node_metrics() -> str:
    options = EtcdOptions(etcd_metrics=True)
    async with VirtualCluster(KeyValueStore, count=1, services=lambda node: EtcdApi(node, options)) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.read_barrier()
        assert node._endpoints is not None
        status, counts = node._endpoints._read()
        # Some metrics exist only with TLS, or on a leader with continuous backup.
        backup = replog.backup.BackupStatus(destination="", interval_seconds=1, age_seconds=0, verified_age_seconds=0)
        status = dataclasses.replace(status, certificate_seconds_left=1, backup=backup)
        more = [*node._endpoints._service_metrics(), *node._endpoints._application_metrics(())]
        more += [*EventLogService().state_metrics(), *SQLService().state_metrics()]
        NodeCollector(registry := CollectorRegistry(), lambda: (status, counts), lambda: more)
        return metrics_of(registry)


def wal_metrics() -> Iterator[str]:
    WalMetrics(registry := CollectorRegistry())
    yield metrics_of(registry)


def metrics_of(registry: CollectorRegistry) -> str:
    rows = [_metric(family) for family in registry.collect()]
    return _table(("Metric", "Type", "Labels", "Description"), sorted(rows))


def _metric(family: Metric) -> tuple[str, ...]:
    name = f"{family.name}_total" if family.type == "counter" else family.name
    # A family without samples knows its labels only in a private attribute.
    labels = [*getattr(family, "_labelnames", ()), *(label for sample in family.samples for label in sample.labels)]
    listed = ", ".join(f"`{label}`" for label in dict.fromkeys(labels))
    return f"`{name}`", family.type, listed, _described(f"the metric {name}", family.documentation)


# -- Errors ---------------------------------------------------------------------------------------


def errors() -> Iterator[str]:
    for module in pkgutil.walk_packages(replog.__path__, "replog."):
        # Django's backend has no errors, and importing it would change the adapters of `sqlite3`.
        if not (module.name.endswith(("__main__", ".generate")) or module.name.startswith("replog.django.")):
            import_module(module.name)
    public: dict[type, str] = {}
    for package in ("replog", "replog.errors", *PACKAGES):
        for name, value in _exports(package):
            if _is_error(value):
                public.setdefault(value, f"{package}.{name}")
    hierarchy = list(dict.fromkeys(_with_subclasses(replog.ReplogError)))

    yield "## Public errors"
    for error in sorted(public, key=lambda each: hierarchy.index(each) if each in hierarchy else len(hierarchy)):
        yield f"### `{error.__name__}`"
        yield f"`{public[error]}` · subclass of {_bases(error, public)}"
        yield _described(f"the error {error.__name__}", error.__doc__)
    yield "## Internal errors"
    yield "These names can appear in a message or a traceback, but are not exported. Catch their public base class."
    internal: dict[type, list[str]] = {}
    for error in sorted(set(hierarchy) - set(public), key=lambda each: each.__name__):
        base = next(each for each in error.__mro__ if each in public)
        internal.setdefault(base, []).append(f"`{error.__name__}`")
    yield _table(
        ("Base class", "Internal errors"),
        sorted((_error_link(base), ", ".join(names)) for base, names in internal.items()),
    )


def _is_error(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, BaseException)


def _with_subclasses(error: type[Exception]) -> Iterator[type[Exception]]:
    yield error
    for subclass in sorted(error.__subclasses__(), key=_retryable_first):
        if subclass.__module__.startswith("replog.") and not subclass.__name__.startswith("_"):
            yield from _with_subclasses(subclass)


def _retryable_first(error: type) -> tuple[bool, bool, str]:
    is_retryable = issubclass(error, replog.errors.TryElsewhere | replog.errors.TryLater)
    return not is_retryable, issubclass(error, replog.errors.OperatorError), error.__name__


def _bases(error: type, public: dict[type, str]) -> str:
    return ", ".join(_error_link(base) if base in public else f"`{base.__name__}`" for base in error.__bases__)


def _error_link(error: type) -> str:
    return f"[`{error.__name__}`](#{error.__name__.lower()})"


# -- Command line ---------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Parameter:
    """An argument or option of a command. Two are equal if they differ at most in their default."""

    usage: str
    description: str
    name: str = dataclasses.field(compare=False)
    default: str = dataclasses.field(compare=False)
    """The end of the help text that states the default, such as `[default: 10.0]`."""

    def item(self) -> str:
        return " ".join(f"- `{self.usage}`: {self.description} {self.default}".split())


def commands() -> Iterator[str]:
    yield from command_and_subcommands(typer.main.get_command(make_app()), "replog")
    yield from _argparse_commands(testing_cli._parser(), "python -m replog.testing", "##")


def command_and_subcommands(command: Any, name: str) -> Iterator[str]:
    """A section for each command, after one for the options that many of them share."""
    contexts = list(_contexts(command, name))
    shared = _shared_options(contexts)
    if shared:
        yield "## Shared options"
        yield "Each command's section names the shared options that it takes, and any default that differs from these."
        yield "\n".join(each.item() for each in shared)
        if set(CLUSTER_OPTIONS) <= {each.name for each in shared}:
            yield f"The *cluster options* are {', '.join(f'`{each}`' for each in CLUSTER_OPTIONS)}."
    first_uses: dict[_Parameter, str] = {}
    for context in contexts:
        yield from _command(context, shared, first_uses)


def _shared_options(contexts: list[Any]) -> list[_Parameter]:
    """Commands refer to a shared option by its name, so only the commonest meaning is shared.

    A shared option has a default if most of its commands agree on one.
    """
    options = [each for context in contexts for each in _parameters(context) if each.name.startswith("-")]
    by_name: dict[str, _Parameter] = {}
    for option, count in Counter(options).most_common():
        if count >= SHARED_OPTION_USES:
            ((default, uses),) = Counter(each.default for each in options if each == option).most_common(1)
            by_name.setdefault(option.name, dataclasses.replace(option, default=default if 2 * uses > count else ""))
    return list(by_name.values())


def _contexts(command: Any, name: str, parent: Any = None) -> Iterator[Any]:
    context = command.context_class(command, info_name=name, parent=parent)
    yield context
    for subname, subcommand in getattr(command, "commands", {}).items():
        if not subcommand.hidden:
            yield from _contexts(subcommand, subname, context)


def _parameters(context: Any) -> Iterator[_Parameter]:
    for parameter in context.command.params:
        if record := parameter.get_help_record(context):
            usage, text = record  # the text includes the default and the variable
            described = _described(f"{usage} of {context.command_path}", text if parameter.help else None)
            description, *default = re.split(r"(?=\\\[default:|Default:)", described, maxsplit=1)
            if not usage.startswith("-"):  # the usage line shows whether an argument is required
                usage, description = usage.partition(" <")[0], description.replace(r"\[required]", "")
            yield _Parameter(
                usage=usage.replace("<int range>", "<int>"),
                description=description.strip(),
                name=max(parameter.opts, key=len),
                default="".join(default),
            )


def _command(context: Any, shared: list[_Parameter], first_uses: dict[_Parameter, str]) -> Iterator[str]:
    """The section of one command. `first_uses` says which command has described each parameter."""
    command, path = context.command, context.command_path
    yield f"{'###' if path.count(' ') > 1 else '##'} `{path}`"
    usage = command.collect_usage_pieces(context)
    parameters = list(_parameters(context))
    is_group_without_options = usage == ["[OPTIONS]", "COMMAND [ARGS]..."] and not parameters
    # A group with options keeps its usage line, which shows that they precede the subcommand.
    if usage != ["[OPTIONS]"] and not is_group_without_options:
        yield f"```text\n{' '.join([path, *usage])}\n```"
    yield _help_text(_described(f"the command {path}", command.help))
    if own := [_described_once(each, path, first_uses) for each in parameters if each not in shared]:
        yield "\n".join(each.item() for each in own)
    if names := _shared_names([each for each in parameters if each in shared], shared):
        yield f"[Shared options](#shared-options): {', '.join(names)}."
    if command.epilog:
        yield _help_text(_described(path, command.epilog))


def _described_once(parameter: _Parameter, path: str, first_uses: dict[_Parameter, str]) -> _Parameter:
    """Replace a description of more than a line by a link, if an earlier command has it too."""
    first = first_uses.setdefault(parameter, path)
    if first == path or len(parameter.description) <= 100:
        return parameter
    return dataclasses.replace(parameter, description=f"As for [`{first}`](#{first.replace(' ', '-')}).")


def _shared_names(options: list[_Parameter], shared: list[_Parameter]) -> list[str]:
    """Name a command's shared options, each with its default unless that is the usual one."""
    usual_defaults = {each: each.default for each in shared}
    names = [
        f"`{each.name}` {each.default}".rstrip() if each.default != usual_defaults[each] else f"`{each.name}`"
        for each in options
    ]
    group = {f"`{each}`" for each in CLUSTER_OPTIONS}
    return ["cluster options", *(each for each in names if each not in group)] if group <= set(names) else names


def _help_text(text: str) -> str:
    """Render the paragraphs that Click does not rewrap, marked by a backspace, as code blocks."""

    def code(paragraph: re.Match[str]) -> str:
        unescaped = re.sub(r"\\([*\[])", r"\1", paragraph[1]).replace("&lt;", "<")
        return f"```text\n{textwrap.dedent(unescaped).rstrip()}\n```\n"

    return re.sub("\b\n((?:.+\n?)+)", code, text.partition("\f")[0])


def _argparse_commands(parser: argparse.ArgumentParser, path: str, heading: str) -> Iterator[str]:
    yield f"{heading} `{path}`"
    # The list of options follows the usage line, so that line names only what a call needs.
    needed = [each for each in parser._actions if each.required or not each.option_strings]
    usage = argparse.HelpFormatter(f"{path} [options]")
    usage.add_usage(None, needed, [])
    details = parser.format_help().partition("\n\n")[2]
    yield f"```text\n{usage.format_help()}\n{details}```"
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name in (each.dest for each in action._get_subactions()):
                yield from _argparse_commands(action.choices[name], f"{path} {name}", "###")


# -- Python API and examples ----------------------------------------------------------------------


def packages() -> Iterator[str]:
    """Each exported class and function once, with the first paragraph of its docstring."""
    groups = {task: [(f"replog.{name}", getattr(replog, name)) for name in TASKS[task].split()] for task in TASKS}
    groups |= {f"`{each}`": [(f"{each}.{name}", value) for name, value in _exports(each)] for each in PACKAGES}
    seen = set()
    for title, exports in groups.items():
        rows: list[tuple[str, ...]] = []
        further: list[str] = []
        for path, value in exports:
            is_definition = inspect.isclass(value) or inspect.isfunction(value)
            if is_definition and not _is_error(value) and value not in seen:
                seen.add(value)
                package, _, name = path.rpartition(".")
                if package in SUMMARIZED_PACKAGES and name not in ENTRY_POINTS.split():
                    further.append(f"`{name}`")
                else:
                    rows.append((f"`{path}`", _first_paragraph(path, value)))
        if rows:
            yield f"## {title}"
            if title not in TASKS:
                yield _summary(title.strip("`"))
            yield _table(("Name", "Purpose"), rows)
        if further:
            yield f"The package also exports {', '.join(further)}."


def _first_paragraph(path: str, value: Any) -> str:
    text = value.__doc__
    if not text or text.startswith(f"{value.__name__}("):  # a dataclass falls back to its signature
        return ""
    return _described(path, text).partition("\n\n")[0].replace("::", ".")


def _summary(package: str) -> str:
    return _first_paragraph(package, import_module(package))


def api_page(package: str) -> str:
    """A page of mkdocstrings directives for the exports of one of `PACKAGES`."""
    homes: dict[tuple[str, int], str] = {}
    for earlier in PACKAGES[: PACKAGES.index(package)]:
        for name, value in _exports(earlier):
            homes.setdefault((name, id(value)), earlier)
    directives, links = [], []
    for name, value in _exports(package):
        if _is_error(value):
            links.append(f"[`{name}`](../errors.md#{value.__name__.lower()})")
        elif (name, id(value)) in homes:
            links.append(f"[`{name}`][{homes[name, id(value)]}.{name}]")
        elif not isinstance(value, ModuleType):
            directives.append(f"::: {package}.{name}")
        elif package != "replog":  # whose modules have pages of their own
            directives.append(f"::: {package}.{name}\n    options: {{filters: public, show_root_full_path: true}}")
    also = [f"Also exported here: {', '.join(links)}."] if links else []
    return "\n\n".join([f"# `{package}`", _summary(package), *also, *directives])


def _exports(package: str) -> list[tuple[str, Any]]:
    module = import_module(package)
    names = public_names(module)
    first = [name for name in " ".join([ENTRY_POINTS, *TASKS.values()]).split() if name in names]
    return [(name, getattr(module, name)) for name in dict.fromkeys([*first, *sorted(names, key=str.lower)])]


def examples() -> Iterator[str]:
    for path in sorted((ROOT / "examples").glob("*.py")):
        yield f"## `{path.name}`"
        yield f"````python\n{path.read_text(encoding='utf-8')}````"


_SECTIONS: Final[dict[str, Callable[[], Iterator[str]]]] = {
    each.__name__: each for each in (settings, node_metrics, wal_metrics, errors, commands, packages, examples)
}
