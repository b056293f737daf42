"""Runs one node as a process, from a `Configuration` until a signal.

Exit codes::

    0    clean shutdown
    1    the node failed at run time
    2    startup failed because of the configuration, address or directory

For 1 and 2, one line that starts with ``replog:`` is written to stderr, or a JSON record if
`log_format` asks for that.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import gc
import json
import logging
import os
import socket
import stat
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector

from replog.backup.keys import parse_recipients
from replog.backup.location import parse_location
from replog.config import NodeConfig
from replog.errors import CallerError, OperatorError
from replog.filesystem import join
from replog.kv.disk import CACHE_BYTES_DEFAULT, CACHE_BYTES_RANGE
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.etcd.api import EtcdApi
from replog.kv.store import KeyValueStore
from replog.net.certificates import Certificates
from replog.net.scheduling import loop_factory
from replog.node.endpoints import check_host
from replog.node.internals import endpoints_of, group_of, has_left_backup_incomplete
from replog.node.node import Node
from replog.server import event_loop
from replog.server.audit_file import audit_to
from replog.server.busy_poll import BusyPoller
from replog.server.config_file import Configuration, ProcessConfig, check_spelling, unknown_variables
from replog.server.etcd_variables import etcd_warnings
from replog.server.local_files import write_atomically
from replog.server.logs import log_to_stderr, print_always
from replog.server.reload import Reloader
from replog.server.state_machine import KEY_VALUE, SQL, make_machine, module_names
from replog.server.traces import check_installed, exporting_traces
from replog.service.query_deadline import SIGNAL
from replog.statemachine import StateMachine
from replog.system import platform
from replog.system.memory import MemoryMeter, share_one_heap
from replog.system.memory_budget import fitted_bytes
from replog.text.escaping import quote
from replog.text.loggers import named_logger
from replog.validation.app_settings import AppSettings
from replog.version import __version__

EXIT_FAILED = 1
EXIT_REFUSED = 2
UNKNOWN_VARIABLE: Final = "ignoring unknown environment variable {}"
_DESCRIPTORS_MAX: Final = 100_000
_NOT_A_MEMBER: Final = (
    "%s: not a member of a cluster yet: add it with `replog member add-learner %s %s`, or restart it with seed"
    " addresses (--join). To bootstrap a new cluster instead, stop it and list all nodes in REPLOG_INITIAL_MEMBERS,"
    " even if there is only this one"
)
"""Logged by a node that starts without a membership or seeds."""
_RANDOM_PORT: Final = (
    "the data directory is empty and bind_address names no port, so this node listens on a random one, which changes"
    " at each start. If it is a member whose directory was wiped, the cluster cannot find it: set bind_address"
    " (REPLOG_BIND_ADDRESS) to the address that `replog member list` shows"
)

logger = named_logger("replog.server")

Control = Callable[[Node, str], Awaitable[None]]
"""Handles a line that a launcher writes to the node's standard input."""

Load = Callable[[], Configuration]
"""Reads the configuration again. Raises `ConfigError`."""

MakeNode = Callable[[Configuration], Node]
"""Creates the node that the process runs. An exception is reported as a startup failure."""


def configured_machine(process: ProcessConfig) -> StateMachine:
    """The state machine that `process` names, on its engine. Raises `ConfigError`."""
    if process.storage == "disk":
        return DiskKeyValueStore(cache_bytes=process.storage_cache_bytes)
    if process.app == SQL:
        from replog.sqlite import SQLService

        return SQLService(read_seconds_max=process.sql_read_seconds_max)
    return make_machine(process.app)


def _fitted(process: ProcessConfig, node: NodeConfig) -> ProcessConfig:
    """Fit the default read cache to the memory limit. Refusing writes does not bound it."""
    measured = MemoryMeter(node.memory_limit_bytes, reads_cgroups=node.memory_limit_from_cgroup).measure()
    if measured is None or process.storage_cache_bytes != CACHE_BYTES_DEFAULT:
        return process
    share_bytes = fitted_bytes("read cache", CACHE_BYTES_DEFAULT, measured[1])
    return replace(process, storage_cache_bytes=max(CACHE_BYTES_RANGE[0], share_bytes))


def make_node(configuration: Configuration) -> Node:
    """The node that a configuration describes. Raises `ConfigError`."""
    machine = configured_machine(_fitted(configuration.process, configuration.node))
    polling = BusyPoller(configuration.process.poll_us / 1e6)
    etcd = partial(EtcdApi, options=configuration.etcd, on_single_read=polling.on_call)
    services = etcd if isinstance(machine, KeyValueStore) else None
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)  # memory, descriptors and CPU, under their standard names
    node = Node(configuration.cluster, configuration.node, machine, services=services, registry=registry)
    group_of(node).served_modules = module_names(configuration.process.app)
    return node


def _prepare(configuration: Configuration, make: MakeNode, *, is_local: bool = True) -> Node:
    """The validation of both `run` and `check`. Returns the node, which has opened nothing yet."""
    check_spelling(os.environ)
    node = make(configuration)
    config = configuration.node
    configuration.check_plain_text()
    check_installed(configuration)
    has_data = not is_local or _may_have_data(config.directory)
    check_host(configuration.cluster, config, has_data=has_data)
    return node


def _may_have_data(directory: str) -> bool:
    try:
        return bool({*os.listdir(directory)} - {"lost+found"})
    except OSError as error:
        return not isinstance(error, FileNotFoundError)


def check(configuration: Configuration, *, reads_certificates: bool = True) -> AppSettings:
    """Raise the `ConfigError` that would stop the node from starting, without starting it.

    Without `reads_certificates`, this is not the node's machine. So neither the backup's
    credentials nor the data directory, which overrides `initial_members`, are available.
    """
    node = configuration.node
    parse_recipients("backup_recipients", node.backup_recipients)
    if not reads_certificates:
        if node.backup_to:
            parse_location("backup_to", node.backup_to)
        cluster = replace(configuration.cluster, initial_members={})
        configuration = replace(configuration, cluster=cluster, node=replace(node, backup_to=""))
    prepared = _prepare(configuration, make_node, is_local=reads_certificates)
    if reads_certificates and node.certificate_files is not None:
        Certificates(node.certificate_files, node=node.node_id)  # a starting node does this itself
    return group_of(prepared).app_settings


def ignored_variables(configuration: Configuration) -> Iterator[str]:
    """A warning for each environment variable that looks like a setting, but is none."""
    yield from map(UNKNOWN_VARIABLE.format, unknown_variables(os.environ))
    if configuration.process.app == KEY_VALUE:  # another application may read etcd's variables itself
        yield from etcd_warnings(os.environ)


def run(
    configuration: Configuration,
    make: MakeNode = make_node,
    *,
    control: Control | None = None,
    reload: Load | None = None,
) -> int:
    """Run the node that `make` makes until SIGTERM, SIGINT or its failure. Returns the exit code.

    With `stop_with_stdin` configured, the end of standard input stops it too. With `reload`, SIGHUP
    reloads the configuration.
    """
    share_one_heap()
    log_to_stderr(configuration)
    platform.raise_descriptor_limit(_DESCRIPTORS_MAX)  # it bounds the connection slots
    for warning in ignored_variables(configuration):
        logger.warning("%s", warning)
    audit_file = configuration.process.audit_file or join(configuration.node.directory, "audit.log")
    runner, code = asyncio.Runner(loop_factory=loop_factory()), EXIT_FAILED
    with audit_to(audit_file):
        try:
            with exporting_traces(configuration):
                code = runner.run(_serve(configuration, make, control, reload))
        except (CallerError, OperatorError, OSError) as error:
            print_error(error)
            code = EXIT_REFUSED
        finally:
            SIGNAL.uninstall()
            event_loop.close(runner)
    return code


def print_error(error: Exception) -> None:
    """One line on stderr, whatever the error's text looks like."""
    print_always(logging.ERROR, "replog", " ".join(str(error).split()))


async def _serve(configuration: Configuration, make: MakeNode, control: Control | None, reload: Load | None) -> int:
    stop, hangup = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    platform.on_signals(loop, ("SIGTERM", "SIGINT"), lambda _: stop.set())
    if reload is not None:
        platform.on_signals(loop, ("SIGHUP",), lambda _: hangup.set())
    node = _prepare(configuration, make)
    for variable in group_of(node).app_settings.unknown_variables():
        logger.warning("%s", UNKNOWN_VARIABLE.format(variable))
    if group_of(node).served_modules:
        SIGNAL.install()
    async with node:
        _write_ready_file(configuration, node)
        logger.info("%s: serving on %s", configuration.node.node_id, node.bound_address)
        logger.info("%s: this is replog %s", configuration.node.node_id, __version__)
        if not node.status().membership.voters:
            _explain_empty(configuration.node)
        notify("READY=1")
        quieten_garbage_collection()
        tasks = [loop.create_task(stop.wait()), loop.create_task(node.wait_stopped())]
        if configuration.process.stop_with_stdin and _has_launcher():
            tasks.append(loop.create_task(_read_stdin(node, control)))
        if reload is not None:
            tasks.append(loop.create_task(Reloader(node, configuration, reload).run(hangup)))
        _, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        notify("STOPPING=1")
        for task in pending:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
    if node.failure is not None:
        print_error(node.failure)
        return EXIT_FAILED
    logger.info("%s: stopped", configuration.node.node_id)
    return EXIT_FAILED if has_left_backup_incomplete(node) else 0


def _explain_empty(node: NodeConfig) -> None:
    if not node.join:
        logger.info(_NOT_A_MEMBER, node.node_id, node.node_id, quote(node.advertise_address or "ADDRESS"))
    if not node.advertise_address and not int((node.peer_bind_address or node.bind_address).rpartition(":")[2]):
        logger.warning("%s: %s", node.node_id, _RANDOM_PORT)


def quieten_garbage_collection() -> None:
    """Make garbage collection less frequent. Call it once, after startup.

    Objects created at startup live as long as the process, so they are frozen. Commands in flight
    allocate many objects, but no cyclic garbage.

    The later objects are frozen at the exit. The interpreter would otherwise search them for cycles
    several times, which takes longer with a large state than the node needs to stop.
    """
    _freeze_live_objects()
    gc.set_threshold(50_000, 20, 50)
    atexit.register(_freeze_live_objects)


def _freeze_live_objects() -> None:
    gc.collect()
    gc.freeze()


def _has_launcher() -> bool:
    """Whether standard input comes from a program.

    EOF on a terminal, a file or ``/dev/null`` is no stop request, and reading a terminal in the
    background would stop the process.
    """
    if sys.stdin is None:
        return False
    mode = os.fstat(sys.stdin.fileno()).st_mode
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


async def _read_stdin(node: Node, control: Control | None) -> None:
    """Until standard input ends; each line goes to `control`."""
    async with contextlib.aclosing(platform.stdin_lines()) as lines:
        async for line in lines:
            if control is not None:
                await control(node, line.decode())


def _write_ready_file(configuration: Configuration, node: Node) -> None:
    path = configuration.process.ready_file
    if not path:
        return
    content = {
        "node_id": configuration.node.node_id,
        "pid": os.getpid(),
        "address": configuration.node.advertise_address or node.bound_address,
        "app": configuration.process.app,
        "started_unix": time.time(),
    }
    if (endpoints := endpoints_of(node)) is not None and endpoints.bound_service_address:
        content["service_address"] = endpoints.bound_service_address
    write_atomically(path, json.dumps(content) + "\n")


def notify(state: str) -> None:
    """Send `state`, such as ``READY=1``, to a systemd unit of `Type=notify`; see sd_notify(3)."""
    path = os.environ.get("NOTIFY_SOCKET")
    if not path:
        return
    try:
        platform.require_posix("systemd notification")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.setblocking(False)
            manager.sendto(state.encode(), "\0" + path[1:] if path.startswith("@") else path)
    except OSError as error:
        logger.warning("could not send %s to NOTIFY_SOCKET=%s: %s", state, path, error)
