"""Development commands: `demo`, `chaos`, `bench`, and the node processes they start.

A usage error is printed as one line on stderr, with exit code 2.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import tempfile
from collections.abc import Awaitable
from pathlib import Path
from typing import Annotated, Literal, TypeVar

import typer

from cluster.chaos import node_process
from replog.cli import values
from replog.cli.main import is_usage_error, print_usage_error
from replog.cli.output import say
from replog.errors import CallerError, ConfigError, OperatorError, ReplogError
from replog.net.scheduling import loop_factory
from replog.server.config_file import load
from replog.server.process import EXIT_FAILED, EXIT_REFUSED, print_error, run
from replog.validation import parsing

app = typer.Typer(
    add_completion=True,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    help="Fault injection and benchmarks on real replog processes.",
    epilog="To run and use a cluster, see `replog --help`.",
)

_T = TypeVar("_T")


def main() -> int:
    """Run the command line and return the exit code."""
    try:
        code = app(standalone_mode=False)
    except SystemExit as leave:
        return leave.code if isinstance(leave.code, int) else 1
    except (CallerError, OperatorError) as error:
        print_error(error)
        return EXIT_REFUSED
    except ReplogError as error:
        print_error(error)
        return EXIT_FAILED
    except (KeyboardInterrupt, typer.Abort):
        return 130
    except Exception as error:
        if not is_usage_error(error):
            raise
        return print_usage_error(error)
    return code if isinstance(code, int) else 0


def _run(work: Awaitable[_T]) -> _T:
    async def waited() -> _T:
        return await work

    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(waited())


AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]
Plant = Annotated[
    str,
    typer.Option(
        "--plant",
        metavar="FAULT",
        help="Inject a known bug into the nodes to test the checkers: "
        + ", ".join(node_process.FAULTS)
        + ". Append @n2 to affect only that node.",
        show_default=False,
    ),
]


# --- Processes that the commands start


@app.command(name="chaos-node", hidden=True)
def chaos_node(
    config: Annotated[str, typer.Option("--config", parser=values.path)],
    plant: Plant = "",
    switched_disk: Annotated[
        bool, typer.Option("--switched-disk", help="Use a disk that can be made full, slow or failing at run time.")
    ] = False,
) -> None:
    """Run a node for fault injection."""
    raise SystemExit(run(load(config, os.environ), node_process.maker(plant, switched_disk=switched_disk)))


@app.command(name="bench-node", hidden=True)
def bench_node(config: Annotated[str, typer.Option("--config", parser=values.path)]) -> None:
    """Run a node that generates load in its own process, controlled through standard input."""
    from cluster.bench.run import run_in_node

    raise SystemExit(run(load(config, os.environ), control=run_in_node))


# --- User commands


@app.command(short_help="Kill nodes under load and check that no write is lost.")
def demo(
    as_json: AsJson = False,
    clients: Annotated[int, typer.Option("--clients", min=1, max=64, help="Number of concurrent writers.")] = 4,
    directory: Annotated[
        str | None,
        typer.Option(
            "--dir", parser=values.path, help="Keep everything in this (new) directory; default: a temporary one."
        ),
    ] = None,
    plant: Plant = "",
) -> None:
    """Kill nodes under load, singly and all together, and check that no acknowledged write is lost.

    Exits with 0 only if every check passes.
    """
    from cluster.tools.demo import Demo
    from cluster.tools.results import print_demo
    from replog.server.local import LocalCluster

    if directory is not None and Path(directory).exists() and any(Path(directory).iterdir()):
        raise ConfigError("--dir", directory, "a new or empty directory")

    def progress(line: str) -> None:
        if not as_json:
            say(f"  {line}")

    with (
        tempfile.TemporaryDirectory(prefix="replog-demo-") as temporary,
        LocalCluster.create(directory or temporary, 3, cluster_id="demo", secure=True) as local,
    ):
        if plant:
            local.command = node_process.command(plant)
        report = _run(Demo(local, progress, clients=clients).run())
    if as_json:
        say(report.to_json())
    else:
        print_demo(report)
    raise SystemExit(0 if report.ok else 1)


@app.command(short_help="Inject faults into real nodes and check the guarantees.")
def chaos(
    minutes: Annotated[
        float,
        typer.Option(
            "--minutes",
            parser=values.duration(0.05, "min"),
            metavar="DURATION",
            help="Duration of fault injection, excluding startup, recovery and checks.",
        ),
    ] = 1.0,
    seed: Annotated[
        int | None, typer.Option("--seed", min=0, help="Seed of the fault schedule; default: random.")
    ] = None,
    nodes: Annotated[int, typer.Option("--nodes", min=1, max=7, help="Number of nodes.")] = 3,
    clients: Annotated[int, typer.Option("--clients", min=1, max=32, help="Number of concurrent clients.")] = 5,
    rate: Annotated[
        float, typer.Option("--rate", min=0.1, max=1000, help="Maximum operations per second per client.")
    ] = 60.0,
    faults: Annotated[
        str, typer.Option("--faults", help="Comma-separated fault kinds; default: all (see docs/internals/chaos.md).")
    ] = "",
    directory: Annotated[
        str | None,
        typer.Option(
            "--dir", parser=values.path, help="Keep everything in this (new) directory; default: kept only if it fails."
        ),
    ] = None,
    loopback: Annotated[
        bool,
        typer.Option("--loopback", help="Do not use network namespaces. Disables network faults."),
    ] = False,
    report: Annotated[
        str | None, typer.Option("--report", parser=values.path, help="Also write the report to this file, as JSON.")
    ] = None,
    storage: Annotated[
        Literal["memory", "disk"], typer.Option("--storage", help="Engine of the key-value store.")
    ] = "memory",
    plant: Plant = "",
    as_json: AsJson = False,
) -> None:
    """Kill, pause, partition and starve real nodes under load, then check every guarantee.

    Exits with 0 only if every check passes.

    When run as root with iproute2, each node gets its own network namespace, which enables
    partitions, delay and packet loss.
    """
    import secrets

    from cluster.chaos.command import choose_kinds, run_chaos

    if directory is not None and Path(directory).exists() and any(Path(directory).iterdir()):
        raise ConfigError("--dir", directory, "a new or empty directory")
    raise SystemExit(
        run_chaos(
            seconds=minutes * 60,
            seed=secrets.randbelow(1_000_000) if seed is None else seed,
            nodes=nodes,
            clients=clients,
            rate=rate,
            kinds=choose_kinds(faults),
            directory=directory,
            as_json=as_json,
            report_path=report,
            loopback=loopback,
            plant=plant,
            storage=storage,
        )
    )


@app.command(short_help="Benchmark a durable cluster on this machine.")
def bench(
    in_flight: Annotated[
        list[int],
        typer.Option("--in-flight", min=1, help="Operations in flight. Repeat the option for several runs."),
    ] = [1024],  # noqa: B006
    payload: Annotated[
        int, typer.Option("--payload", parser=values.size(), metavar="SIZE", help="Size of a value: 100, 4KiB.")
    ] = 100,
    seconds: Annotated[
        float,
        typer.Option(
            "--seconds",
            parser=values.duration(0.1),
            metavar="DURATION",
            help="Length of a run, after a warm-up of up to 0.5 s.",
        ),
    ] = 5.0,
    via: Annotated[
        str,
        typer.Option(
            "--via",
            parser=values.choice(("embedded", "client")),
            help="embedded: in the leader's process; client: a process with a ReplogClient.",
        ),
    ] = "embedded",
    state_machine: Annotated[
        str,
        typer.Option(
            "--app",
            parser=values.choice(("kv", "objects", "counter")),
            help="kv: the key-value store; objects: the same as a replicated object; counter: a trivial state machine.",
        ),
    ] = "kv",
    batch: Annotated[
        int, typer.Option("--batch", min=1, help="Commands in one propose_many; --in-flight then counts batches.")
    ] = 1,
    operation: Annotated[
        str, typer.Option("--op", parser=values.choice(("write", "read")), help="write, or read (linearizable).")
    ] = "write",
    nodes: Annotated[int, typer.Option("--nodes", min=1, max=7, help="Number of nodes.")] = 3,
    tls: Annotated[
        bool, typer.Option("--tls", help="Use mTLS. Default: plaintext, as in the published figures.")
    ] = False,
    directory: Annotated[
        str | None,
        typer.Option(
            "--dir", parser=values.path, help="Where the logs go (a new directory); default: a temporary one."
        ),
    ] = None,
    compare: Annotated[
        bool,
        typer.Option("--compare", help="Compare replog with openraft, hashicorp/raft and PySyncObj."),
    ] = False,
    rounds: Annotated[
        int, typer.Option("--rounds", min=1, help="With --compare and --beside-etcd: number of rounds.")
    ] = 3,
    peers: Annotated[
        str | None,
        typer.Option("--peers", parser=values.path, help="With --compare: a script that measures other peers."),
    ] = None,
    beside_etcd: Annotated[
        bool,
        typer.Option(
            "--beside-etcd", help="Compare three replog nodes with three etcd nodes over the etcd API; needs h2load."
        ),
    ] = False,
    etcd: Annotated[
        str, typer.Option("--etcd", parser=values.path, help="Path of the etcd binary to compare with.")
    ] = "etcd",
    lease_reads: Annotated[
        bool, typer.Option("--lease-reads", help="With --beside-etcd: enable lease reads on replog.")
    ] = False,
    svg: Annotated[
        str | None, typer.Option("--svg", parser=values.path, help="With --compare: write the chart to this file.")
    ] = None,
    scale: Annotated[
        list[str] | None,
        typer.Option(
            "--scale",
            help="Measure how cost grows: payload, nodes, memory, startup, failover or all. Repeatable.",
        ),
    ] = None,
    entries: Annotated[
        int,
        typer.Option(
            "--entries", help="With --scale: number of entries in the longest log and in the memory benchmark."
        ),
    ] = 10_000_000,
    times: Annotated[int, typer.Option("--times", help="With --scale failover: number of leaders to kill.")] = 30,
    publishes: Annotated[
        bool, typer.Option("--publish", help="Measure every published figure, and write it into the documentation.")
    ] = False,
    sections: Annotated[
        list[str] | None, typer.Option("--section", help="With --publish: measure only this section. Repeatable.")
    ] = None,
    quick: Annotated[
        bool, typer.Option("--quick", help="With --publish: a scaled-down trial, which writes to build/bench.")
    ] = False,
    time_limit: Annotated[
        float,
        typer.Option(
            "--time-limit",
            parser=values.duration(1),
            metavar="DURATION",
            help="With --publish: the time for all sections. One that takes twice its share fails.",
        ),
    ] = 6 * 3600.0,
    as_json: AsJson = False,
) -> None:
    """Benchmark a durable cluster on this machine. Every write is synced on a majority."""
    if publishes:
        from cluster.bench.publish import publish

        signal.signal(signal.SIGTERM, signal.default_int_handler)  # stops the running section too
        names = parsing.items("--section", sections) if sections else []
        failed = publish(names, etcd=etcd, quick=quick, seconds_max=time_limit, directory=directory)
        raise SystemExit(EXIT_FAILED if failed else 0)
    if sections or quick:
        raise CallerError("--section and --quick need --publish")
    if scale:
        from cluster.bench.scale import ScaleOptions, run_scale

        _run(
            run_scale(
                parsing.items("--scale", [each.lower() for each in scale]),
                ScaleOptions(seconds=seconds, entries=entries, times=times, etcd=etcd, directory=directory),
            )
        )
        return
    if beside_etcd:
        from cluster.bench.beside_etcd import run_beside_etcd

        _run(
            run_beside_etcd(
                etcd,
                rounds=rounds,
                seconds=seconds,
                widths=in_flight,
                payload_bytes=payload,
                lease_reads=lease_reads,
            )
        )
        return
    if compare:
        from cluster.bench.compare import run_comparison

        _run(run_comparison(rounds=rounds, seconds=seconds, peers=peers, svg=svg, as_json=as_json))
        return
    from cluster.bench.run import BenchOptions, run_bench
    from cluster.tools.results import print_bench_row

    runs = [
        BenchOptions(
            in_flight=width,
            payload_bytes=payload,
            seconds=seconds,
            via=via,
            app=state_machine,
            batch=batch,
            operation=operation,
        )
        for width in in_flight
    ]

    async def measure(where: str) -> None:
        async for found in run_bench(where, runs, nodes=nodes, tls=tls):
            if as_json:
                say(json.dumps(found))
            else:
                print_bench_row(found)

    with tempfile.TemporaryDirectory(prefix="replog-bench-") as temporary:
        _run(measure(directory or temporary))
