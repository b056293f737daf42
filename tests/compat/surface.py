"""The names that users depend on, collected from the running code and listed in ``surface.txt``.

After adding a command, flag, setting, metric, route, status key, field, export or method, run::

    python -m tests.compat.surface

That command removes only the lines that `breaks.py` announces.
"""

import argparse
import dataclasses
import importlib
import inspect
import json
import re
import tomllib
from pathlib import Path
from unittest import mock

import typer
from prometheus_client import CollectorRegistry

import replog
from cluster.tools import cli as cluster_cli
from replog._exports import public_names
from replog.cli.main import make_app
from replog.client.cluster_report import report_of
from replog.events import EventLogService
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.net.http1 import HttpRequest
from replog.node import endpoints
from replog.node.metrics.collector import NodeCollector
from replog.replica.messages import CodeReport
from replog.replica.sessions.code import CodeRecord, CodeSwitch
from replog.rpc import admin_pb2, client_pb2, raft_pb2
from replog.security.callers import TRUSTED
from replog.server import config_file
from replog.sqlite import SQLService
from replog.testing import command as testing_cli
from replog.testing.shell import VirtualCluster, run
from replog.wal.metrics import WalMetrics
from tests.compat.breaks import is_announced

LIST = Path(__file__).with_name("surface.txt")
PUBLIC_PACKAGES = (
    "backup",
    "blocking",
    "client",
    "errors",
    "events",
    "kv",
    "objects",
    "raft",
    "restore",
    "service",
    "sqlite",
    "sqlite.dbapi",
    "testing",
    "wal",
)
_SOURCE = Path(replog.__file__).parent


def listed():
    return {line for line in LIST.read_text(encoding="utf-8").splitlines() if not is_announced(line)}


def collect():
    return {
        *exports(),
        *typer_names(typer.main.get_command(make_app()), "replog"),
        *typer_names(typer.main.get_command(cluster_cli.app), "python -m cluster"),
        *argparse_names(testing_cli._parser(), "python -m replog.testing"),
        *settings(),
        *packaging(),
        *message_fields(),
        *(f"metric {each.name} {each.type}" for each in EventLogService().state_metrics()),
        *(f"metric {each.name} {each.type}" for each in SQLService().state_metrics()),
        *run(of_a_running_node()),
    }


def exports():
    """The exports of the public packages, and of every module that one of them exports."""
    packages = ["replog", *(f"replog.{name}" for name in PUBLIC_PACKAGES)]
    for package in packages:
        module = importlib.import_module(package)
        for name in public_names(module):
            yield f"python {package}.{name}"
            yield from functions(f"{package}.{name}", getattr(module, name))
            if inspect.ismodule(getattr(module, name)) and f"{package}.{name}" not in packages:
                packages.append(f"{package}.{name}")


def functions(path, value):
    """A function, or the public methods of a class, with the keyword that says how to call it.

    A caller breaks if `def` becomes `async def`, or the reverse, although the name stays.
    """
    value = getattr(value, "__func__", value)  # of a class method or a static method
    if inspect.isclass(value):
        for name in dir(value):
            member = inspect.getattr_static(value, name, None)
            if not name.startswith("_") and not inspect.isclass(member):
                yield from functions(f"{path}.{name}", member)
    elif inspect.isfunction(value) and value.__module__.startswith("replog"):
        is_async = inspect.iscoroutinefunction(value) or inspect.isasyncgenfunction(value)
        yield f"{'async def' if is_async else 'def'} {path}"


def typer_names(command, path):
    yield f"command {path}"
    options = [each for each in command.params if each.opts[0].startswith("-")]
    for number in range(len(command.params) - len(options)):
        yield f"argument {path} <{number + 1}>"
    for option in options:
        yield from (f"flag {path} {flag}" for flag in (*option.opts, *option.secondary_opts))
        if option.envvar:
            yield f"variable {option.envvar} of {path}"
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from typer_names(subcommand, f"{path} {name}")


def argparse_names(parser, path):
    yield f"command {path}"
    for action in parser._actions:
        yield from (f"flag {path} {flag}" for flag in action.option_strings)
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                yield from argparse_names(subparser, f"{path} {name}")


def settings():
    for section, values in config_file._SECTIONS.items():
        for name in config_file._field_kinds(values):
            yield f"setting {section}.{name}"
            yield from (f"variable {each}" for each in config_file.known_variables({f"REPLOG_{name.upper()}": ""}))
    for path in _SOURCE.rglob("*.py"):  # variables that are no setting, such as REPLOG_LOCK_TOKEN
        yield from (f"variable {name}" for name in re.findall(r'"(REPLOG_[A-Z_]+)"', path.read_text(encoding="utf-8")))


def packaging():
    project = tomllib.loads((_SOURCE.parent / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    yield from (f"extra {name}" for name in project["optional-dependencies"])
    yield from (f"script {name}" for name in project["scripts"])


def message_fields():
    """Other releases know a protobuf field by its number and type, and a record's by its name."""
    for module in (admin_pb2, client_pb2, raft_pb2):
        for name, message in module.DESCRIPTOR.message_types_by_name.items():
            yield from (f"field {name}.{each.name} number {each.number} type {each.type}" for each in message.fields)
    for record in (CodeRecord, CodeReport, CodeSwitch):
        yield from (f"field {record.__name__}.{name}" for name in record.__struct_encode_fields__)


def metrics(collector):
    for family in collector.collect():
        yield f"metric {family.name} {family.type}"
        yield from (f"label {family.name} {label}" for sample in family.samples for label in sample.labels)


def _recording(cls, made):
    def make(*args, **kwargs):
        made.append(cls(*args, **kwargs))
        return made[-1]

    return mock.patch.object(endpoints, cls.__name__, make)


async def of_a_running_node():
    pages, grpc = [], []
    with _recording(endpoints.MonitoringPages, pages), _recording(endpoints.GrpcMethods, grpc):
        async with VirtualCluster(
            KeyValueStore, services=lambda node: EtcdApi(node, EtcdOptions(etcd_metrics=True))
        ) as cluster:
            leader = await cluster.leader()
            node = cluster.nodes[leader]
            await node.propose(replog.kv.commands.encode_put(b"key", b"value"))
            names = {f"grpc {path}" for path in (*grpc[0].unary, *grpc[0].streaming)}
            # Every route has an access rule or belongs to the status page.
            for path in {*pages[0]._roles._needs, *pages[0]._more}:
                if (await pages[0].answer(HttpRequest(method="GET", path=path, caller=TRUSTED))).status != 404:
                    names.add(f"http {path}")
            status, counts = node._endpoints._read()
            names |= set(metrics(node.registry))

    with_certificate = dataclasses.replace(status, certificate_seconds_left=1)
    names |= set(metrics(NodeCollector(CollectorRegistry(), lambda: (with_certificate, counts))))
    WalMetrics(registry := CollectorRegistry())
    names |= set(metrics(registry))
    fields = json.loads(status.to_json())
    report = report_of({cluster.addresses[leader]: fields}).as_json()
    keys = {"status": fields, "report": report, "report.nodes": report["nodes"][0]}
    return names | {f"json {where}.{key}" for where, found in keys.items() for key in found}


if __name__ == "__main__":
    before, now = listed(), collect()
    LIST.write_text("".join(f"{line}\n" for line in sorted(before | now)), encoding="utf-8")
    print(*(f"added: {line}" for line in sorted(now - before)), sep="\n")
    print(*(f"MISSING, restore it: {line}" for line in sorted(before - now)), sep="\n")
    raise SystemExit(bool(before - now))
