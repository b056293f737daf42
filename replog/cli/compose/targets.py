"""Finds the clusters that a command of `replog compose` acts on."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Any

import typer
from typer.core import TyperGroup

from replog.cli.clusters import homes_with
from replog.deploy import env_file, layout
from replog.deploy.cluster import Cluster, operating
from replog.deploy.engine import HostFailure
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import inventory
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.environment import DEFAULT, named_in
from replog.deploy.one_host import OneHost


class EnvironmentFirst(TyperGroup):
    """Accepts `--env` after the command too. Some commands pass unknown options on to a node."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        own, rest, words = [], [], iter(args)
        for word in words:
            if word == "--env":
                own += [word, next(words, "")]
            elif word.startswith("--env="):
                own.append(word)
            else:
                rest.append(word)
        return super().parse_args(ctx, [*own, *rest])


class Targets:
    def __init__(self, name: str | None) -> None:
        """`name` is the value of `--env`. Raises `CallerError` unless the project has it."""
        self.environment = DEFAULT if name is None else homes_with(name)[0]
        self.program = f"replog compose{self.environment.option}"

    @contextmanager
    def exiting(self) -> Iterator[None]:
        try:
            yield
        except Failure as failure:
            if str(failure):
                Host().say(f"{self.program}: {failure}", stderr=True)
            raise typer.Exit(failure.exit_code) from None

    # -- The cluster of the current directory -----------------------------------------------------

    def _check_directory(self, cluster: Cluster) -> None:
        host, environment = cluster.host, self.environment
        layout.check_env_files(host, ".")
        if not cluster.is_generated and (homes := layout.homes(host)):
            raise Failure(f"run this in the directory {' or '.join(homes)}")
        if not (any(map(host.real_path, layout.COMPOSE_FILES)) or env_file.setting(host, "COMPOSE_FILE")):
            raise Failure("this directory has no compose file; `replog init` writes one")
        needed = (environment.secrets_file, environment.compose_file)
        if isinstance(cluster, SeveralHosts) and not all(map(host.real_path, needed)):
            raise Failure("run `replog init` in this clone first")

    def _no_hosts(self) -> Failure:
        if others := [each.name for each in named_in()]:
            return Failure(f"choose the hosts with --env {' or '.join(others)}")
        return Failure("this cluster has no hosts; name them with: replog init --hosts A,B,C")

    def on_this_machine(self) -> OneHost:
        """Its commands delete no volume, and must be able to create one that was lost."""
        return OneHost(Host({**os.environ, layout.KEEP_VARIABLE: "false"}), self.program)

    @contextmanager
    def one_host(self) -> Iterator[OneHost]:
        with self.exiting(), operating(self.on_this_machine()) as cluster:
            if self.environment.name:
                raise Failure("this command is for the cluster on this machine, so it takes no --env")
            self._check_directory(cluster)
            yield cluster

    @contextmanager
    def hosts(self) -> Iterator[SeveralHosts]:
        with self.exiting():
            if (listed := inventory.read(".", self.environment)) is None:
                homes = [home for home in layout.homes(Host()) if Path(home, self.environment.inventory_file).exists()]
                raise Failure(f"run this in the directory {' or '.join(homes)}") if homes else self._no_hosts()
            with operating(SeveralHosts(Host(), self.program, listed)) as cluster:
                self._check_directory(cluster)
                yield cluster

    @contextmanager
    def cluster(self, without: Sequence[str] | None = None) -> Iterator[Cluster]:
        """`without` has the values of `--without`, and is None for a command that lacks it."""
        has_hosts = self.environment.name or Path(self.environment.inventory_file).exists()
        with self.hosts() if has_hosts else self.one_host() as cluster:
            cluster.leave_out(without or ())
            try:
                yield cluster
            except HostFailure as failure:
                hint = "" if without is None else "\nTo go on without a broken host, add --without HOST."
                raise Failure(f"{failure}{hint}".lstrip()) from None

    # -- The clusters of all services -------------------------------------------------------------

    def services(self) -> list[str]:
        """Return the directories of the project's services, or else the current one."""
        return homes_with(self.environment.name)[1] if self.environment.name else layout.homes(Host()) or ["."]

    def services_on_hosts(self) -> dict[str, inventory.Inventory]:
        with self.exiting():
            read = {home: inventory.read(home, self.environment) for home in self.services()}
            if not (found := {home: listed for home, listed in read.items() if listed is not None}):
                raise self._no_hosts()
            return found

    @contextmanager
    def in_service(self, home: str) -> Iterator[None]:
        if len(self.services()) > 1:
            Host().say(f"==== {layout.app_of(Host(), home)} in {home}")
        with chdir(home):
            yield

    def for_all_services(self, work: Callable[[Cluster], None]) -> None:
        """The other services get their turn even if one fails, as with a dead host."""
        codes = []
        for home in self.services():
            try:
                with self.in_service(home), self.cluster() as cluster:
                    work(cluster)
            except typer.Exit as failure:
                codes.append(failure.exit_code)
        if codes:
            raise typer.Exit(codes[0])
