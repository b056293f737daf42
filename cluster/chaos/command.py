"""`python -m cluster chaos`: setup, interruption and cleanup of a run."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import os
import shutil
import signal
import tempfile
from collections.abc import Sequence
from pathlib import Path

from cluster.chaos import network
from cluster.chaos.schedule import KINDS, NETWORK_KINDS
from replog.cli import output
from replog.validation import parsing

EXIT_INTERRUPTED = 130
_STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def choose_kinds(text: str) -> tuple[str, ...]:
    """The kinds that ``--faults`` names, separated by commas. Empty: all. Raises `ConfigError`."""
    named = [parsing.choice("--faults", name, KINDS) for name in parsing.items("--faults", text)]
    return tuple(dict.fromkeys(named)) or KINDS


def run_chaos(
    *,
    seconds: float,
    seed: int,
    nodes: int,
    clients: int,
    rate: float,
    kinds: Sequence[str],
    directory: str | None,
    as_json: bool,
    report_path: str | None,
    loopback: bool = False,
    plant: str = "",
    storage: str = "memory",
) -> int:
    """Perform a run. Returns the exit code: 0 passed, 1 failed, 130 interrupted.

    With `loopback`, or if namespaces are unavailable, the nodes run without them.
    """
    from replog.net.scheduling import loop_factory

    def say(line: str) -> None:
        output.say(line, stderr=as_json)

    missing = "requested with --loopback" if loopback else network.missing()
    left_out = {kind: missing for kind in kinds if kind in NETWORK_KINDS} if missing else {}
    say(
        f"seed {seed}, {seconds:.0f} s, {nodes} nodes, {clients} clients"
        + (f"; on the loopback: {missing}" if missing else "")
    )
    where = directory or tempfile.mkdtemp(prefix="replog-chaos-")
    with contextlib.ExitStack() as stack:
        # Enter the hub before anything connects: threads and processes that start later inherit the
        # namespace.
        networks = stack.enter_context(network.Network()) if not missing else None
        from cluster.chaos.run import Chaos, ChaosOptions

        options = ChaosOptions(
            seconds=seconds,
            seed=seed,
            nodes=nodes,
            clients=clients,
            rate=rate,
            kinds=tuple(kinds),
            left_out=left_out,
            plant=plant,
            storage=storage,
        )

        async def until_done_or_signalled() -> object:
            loop = asyncio.get_running_loop()
            task = loop.create_task(Chaos(options, where, networks, say).run())

            def stop(*_: object) -> None:
                """Act on the first signal only. A later one must not disturb the clean-up."""
                if not stopped and not loop.is_closed():
                    stopped.append(True)
                    loop.call_soon_threadsafe(task.cancel)

            stopped: list[bool] = []
            for number in _STOPPING:
                signal.signal(number, stop)
            try:
                return await task
            except asyncio.CancelledError:
                return None

        with asyncio.Runner(loop_factory=loop_factory()) as runner:
            report = runner.run(until_done_or_signalled())
    from cluster.chaos.report import ChaosReport, print_report

    if not isinstance(report, ChaosReport):
        say("interrupted; every node was stopped and every namespace removed")
        _clean_up(where, keep=directory is not None)
        for number in _STOPPING:
            signal.signal(number, signal.SIG_IGN)  # a second signal must not change the exit code
        return EXIT_INTERRUPTED
    keep = directory is not None or not report.ok
    _clean_up(where, keep=keep)
    report = dataclasses.replace(report, directory=where if keep else "")
    if report_path is not None:
        temporary = Path(report_path + ".tmp")
        temporary.write_text(report.to_json() + "\n", encoding="utf-8")
        os.replace(temporary, report_path)
    if as_json:
        print(report.to_json())
    else:
        print_report(report)
    return 0 if report.ok else 1


def _clean_up(directory: str, *, keep: bool) -> None:
    if not keep:
        shutil.rmtree(directory, ignore_errors=True)
