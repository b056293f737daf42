"""`SeveralHosts`: a cluster with one node on each machine of an inventory."""

from __future__ import annotations

import json
import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from replog.deploy import env_file
from replog.deploy.cluster import FIVE, Cluster, members_in, plain_name
from replog.deploy.engine import BRIEFLY, Engine, for_each
from replog.deploy.host import Failure, Host, Result, Streams
from replog.deploy.hosts import backup_files, checks, images, inventory, local_cluster
from replog.deploy.hosts.application_certificates import Application, volume_name
from replog.deploy.hosts.certificate_volume import NODES_USER
from replog.deploy.hosts.certificates import Certificates
from replog.deploy.hosts.inventory import Inventory, Machine
from replog.deploy.hosts.lock import LockTaken, locked
from replog.deploy.hosts.ssh import Connections
from replog.deploy.hosts.station import Station
from replog.deploy.image_store import ImageStore
from replog.deploy.page_proxy import PageProxy
from replog.security.identity import ClientRole
from replog.text.escaping import escape

MOVING: Final = "moving"
"""A file beside each node's certificates while `replog compose move` has not copied all data."""
_LEADER_SECONDS_MAX: Final = 45.0
_ROLE_LABEL: Final = "replog.role"


class SeveralHosts(Cluster):
    node_services = ("node",)

    def __init__(self, host: Host, program: str, listed: Inventory) -> None:
        super().__init__(host, program)
        self.inventory = listed
        """The machines, which may include a change that is not yet in the file."""
        self.environment = listed.environment
        self.file = listed.environment.inventory_file
        self.settings_files = listed.environment.settings_files
        self.secrets_file = listed.environment.secrets_file
        self._clients: list[Application] = []
        """What `applications` has found out about each of those services."""
        self.release_image = ""
        """The digest of the image that a host gets when it joins; empty for what the others run."""
        self._locks: dict[Station, Callable[[], bool]] = {}
        """Whether this command still holds the lock of each host."""
        self._is_claimed = False
        self._joining: set[str] = set()
        """The nodes that are no members on their machines. Whatever they have there is outdated."""
        self._mount = ""
        """A volume with a backup, which `offline` mounts."""

    # -- Reaching the hosts -----------------------------------------------------------------------

    @cached_property
    def _connections(self) -> Connections:
        connections = Connections()
        self._held.callback(connections.close)
        return connections

    @cached_property
    def stations(self) -> dict[str, Station]:
        """The nodes whose hosts respond. Logins take turns, since each may ask the user."""
        if not (version := self.compose_version()) or version.startswith("1."):
            raise Failure("several hosts need Docker Compose 2 or newer on this machine; the hosts need only Docker")
        wanted = {node: machine for node, machine in self.inventory.machines.items() if node not in self.without}
        self.host.say(f"Connecting to {', '.join(machine.ssh for machine in wanted.values())}.", stderr=True)
        stations, connections = {}, self._connections
        for node in wanted:
            try:
                stations[node] = Station(self.inventory, node, connections)
            except Failure as failure:
                self.problems[node] = str(failure)
        if not stations:
            raise Failure("\n".join(self.problems.values()))
        return stations

    def station(self, node: str) -> Station:
        if node not in self.stations:
            raise Failure(self.problems.get(node, f"{self.file} has no host for {node}; name new hosts with --hosts"))
        return self.stations[node]

    def node_called(self, name: str) -> str:
        if (node := self.inventory.node_called(name)) is None:
            names = ", ".join(f"{node} on {machine.ssh}" for node, machine in self.inventory.machines.items())
            raise Failure(f"{self.file} has no node or host {name}. It has {names}")
        return node

    def options_without(self, nodes: Iterable[str]) -> str:
        """Name the hosts, since the operator knows which of those is broken."""
        hosts = {node: machine.ssh for node, machine in self.inventory.machines.items()}
        usable = {node: shlex.quote(name) for node, name in hosts.items() if self.inventory.node_called(name) == node}
        return super().options_without(usable.get(node, node) for node in nodes)

    def _skip(self, station: Station, failure: Failure) -> None:
        """Go on without a host whose Docker responds, but cannot run a container."""
        self.problems[station.node] = str(failure) or f"{station.name} cannot run a container"
        del self.stations[station.node]
        if not self.stations:
            raise Failure("\n".join(self.problems.values()))

    def skip_broken_hosts(self) -> None:
        for station in [*self.stations.values()]:
            try:
                if station.has_image():
                    station.has_data()
            except Failure as failure:
                self._skip(station, failure)
        for problem in self.problems.values():
            self.warn(f"warning: {problem}")

    def assign(self, machines: Mapping[str, Machine]) -> None:
        """Put nodes on other machines, for this command. `equip` records that. Raises `Failure`."""
        stations, former = self.stations, self.inventory.machines
        self.inventory = replace(self.inventory, machines={**self.inventory.machines, **machines})
        for node in machines:
            stations[node] = Station(self.inventory, node, self._connections)
            self.problems.pop(node, None)
            if former.get(node) != machines[node]:
                self._joining.add(node)
        self.stations = dict(sorted(stations.items()))

    def require_all(self) -> None:
        if self.stations and self.problems:
            if (contact := self.find_contact()) is not None:
                self.members(contact)  # another clone may have replaced that host already
            advice = f"This needs every host. For one that is lost for good, run: {self.program} replace OLD NEW"
            raise Failure("\n".join([*self.problems.values(), advice]))

    def _compose(
        self,
        node: str,
        *arguments: str,
        streams: Streams = Streams.SHOWN,
        piped: str = "",
        overrides: Sequence[Mapping[str, Any]] = (),
    ) -> Result:
        station, port = self.station(node), self.inventory.port
        secrets = self.names_of_own_secrets() if self.files is None else self.files.secrets
        variables = {
            "HOSTS_PROJECT": station.project,
            "HOSTS_NODE": node,
            "HOSTS_ADDRESS": self.address(node),
            "HOSTS_BIND": f"[::]:{port}" if ":" in station.machine.address else f"0.0.0.0:{port}",
            "HOSTS_LOCAL": f"[::1]:{port}" if ":" in station.machine.address else f"127.0.0.1:{port}",
            "HOSTS_SECRETS": " ".join(["names:", *sorted(secrets)]),
            "HOSTS_ENDPOINTS": ",".join(self.inventory.endpoints),
        }
        files = self._file_options(self._copies, *overrides)
        command = (*self.compose_program, "--project-name", station.project, *files, *arguments)
        return Host({**station.engine.environment, **variables}).run(*command, streams=streams, piped=piped)

    # -- Who may change the cluster ---------------------------------------------------------------

    def claim(self, *, ends_move: bool = False) -> None:
        if self._is_claimed:
            return
        self._is_claimed = True
        checks.check_backup_location(self.host, self.environment)
        checks.check_separation(self.host, self.inventory)
        self.lock()
        for problem in self.problems.values():
            self.warn(f"warning: {problem}")
        self.host.say("Checking the nodes.", stderr=True)
        if not ends_move and self.is_moving():
            raise Failure(
                f"a move to these hosts is unfinished. Repeat `{self.program} move`, or go back to the former"
                f" cluster with `{self.program} unlock`."
            )
        if (contact := self.find_contact()) is not None:
            self.members(contact)
        if any(for_each(self._in_cluster(), Station.container).values()):
            self._separate_local_cluster()

    def _separate_local_cluster(self) -> None:
        """From the first start of a node on the hosts, the backup location is theirs alone."""
        if self.environment.name:  # it has never shared a file of secrets or a location
            return
        try:
            changed = local_cluster.separate(self.host, Path())
        except OSError as error:
            self.warn(
                f"warning: cannot write {error.filename} ({error.strerror}), so a cluster under"
                f" `{self.compose_name}` would use the hosts' backup location and secrets"
            )
            return
        if changed:
            self.warn(
                f"commit {' and '.join(changed)}, so that no cluster under `{self.compose_name}` gets the hosts'"
                f" backup location or secrets. If one is running, apply that with: {self.compose_name} up --detach"
            )

    def is_moving(self) -> bool:
        return bool(self.with_keys(f"find . -name {MOVING}"))

    def _in_cluster(self) -> list[Station]:
        return [station for node, station in self.stations.items() if node not in self._joining]

    def member_nodes(self) -> list[str]:
        """Return the reachable nodes that are not known to be outside of the cluster."""
        return [station.node for station in self._in_cluster()]

    def lock(self) -> None:
        """Exclude other operators from each host that has the image, and skip the broken ones.

        Two commands may each reach only some of the hosts, so one lock would not be enough.
        """
        for station in [each for each in self.stations.values() if each not in self._locks]:
            if any(held.engine.identity == station.engine.identity for held in self._locks):
                continue  # the host is replaced by itself, or is listed twice, which a check reports
            try:
                if station.has_image():
                    self._locks[station] = self._held.enter_context(locked(station))
            except LockTaken:
                raise
            except Failure as failure:
                if station.node in self._joining:  # the command is about this very host
                    raise
                self._skip(station, failure)

    def _locked_station(self, node: str) -> Station:
        """Return a station that is about to change. Another command may have had it meanwhile."""
        if (is_held := self._locks.get(station := self.station(node))) is not None and not is_held():
            raise Failure(f"{station.name}: this command has lost its lock, since the connection was interrupted")
        return station

    def members(self, contact: str) -> list[str]:
        """Return the members. Raises `Failure` if the file is outdated."""
        output = self.inside(contact, "replog", "member", "list", "--json", streams=Streams.CAPTURED).checked()
        members = [node for node in members_in(output, "voters", "learners") if node in FIVE]
        for row in json.loads(output.splitlines()[-1])["nodes"]:
            node, address = row["node"], row["address"]
            if node in members and (
                node not in self.inventory.machines or address.lower() != self.address(node).lower()
            ):
                raise Failure(
                    f"the cluster has {node} at {address}, and {self.file} does not. Fetch the current file from git,"
                    f" or correct it. To move a node, restore the file and run: {self.program} replace OLD NEW"
                )
        self._joining = self.stations.keys() - members
        return members

    def wait_for_voter(self, node: str) -> None:
        super().wait_for_voter(node)
        self._joining.discard(node)

    def wait_for_contact(self) -> str | None:
        """Return a node that knows a leader, allowing for an election or a start."""
        deadline = time.monotonic() + _LEADER_SECONDS_MAX
        while (contact := self.find_contact()) is None and time.monotonic() < deadline:
            time.sleep(1)
        return contact

    # -- The nodes --------------------------------------------------------------------------------

    def reachable_nodes(self) -> tuple[str, ...]:
        return tuple(self.stations)

    def current_nodes(self) -> tuple[str, ...]:
        return tuple(filter(self.has_volumes, self.stations))

    def all_nodes(self) -> list[str]:
        return sorted({*self.stations, *self.problems})

    def has_volumes(self, node: str) -> bool:
        return self.station(node).has_volumes()

    def way_to_catch_up(self) -> str:
        return f"When a host is back, run `{self.program} up`. If it is lost, run `{self.program} replace OLD NEW`"

    def start_command(self, nodes: Sequence[str]) -> str:  # noqa: ARG002 - the file names them
        return f"{self.program} up"

    def address(self, node: str) -> str:
        return self.inventory.endpoint(node)

    def provide_image(self, nodes: Sequence[str], image: tuple[Engine, str] | None = None) -> None:
        """Give these hosts `image`, or else that of the cluster, or else a new build."""
        stations = [self.station(node) for node in nodes]
        if not stations:
            return
        released = None if image or not self.release_image else images.kept(self.stations.values(), self.release_image)
        image = image or released or images.in_use(self._in_cluster()) or images.build(self, stations[0])
        images.distribute(self.host, *image, stations)
        if released:
            for_each(stations, lambda station: station.images.keep(station.image))
        self.lock()

    def check_fit(self, nodes: Sequence[str], image: tuple[Engine, str] | None = None) -> None:
        """Raise `Failure` unless these hosts can join the others. They get only the image."""
        for node in nodes:
            self.station(node)
        checks.check_machines(self.stations, nodes)
        if any(for_each(self.stations.values(), Station.has_volumes).values()) and image is None:
            self.provide_image([node for node, each in self.stations.items() if node in nodes or not each.has_image()])
        else:
            self.provide_image(self.reachable_nodes(), image)
        self.host.say("Checking the ports and the names.")
        for warning in checks.check_network(self.stations, nodes):
            self.warn(f"warning: {warning}")

    def equip(self, nodes: Sequence[str], *, is_checked: bool = False) -> None:
        self.remove([node for node in nodes if node in self._joining])
        equipped = self._equipped()
        lacking = [node for node in nodes if node in self._joining or node not in equipped]
        if not all(map(self.has_volumes, nodes)) and not self.is_empty():
            self.certificates().require_authority()
        if lacking and not is_checked:
            self.check_fit(lacking)
        is_new = self.is_empty()  # only now do empty hosts have the image that the lock needs
        if inventory.read(".", self.environment) != self.inventory:
            inventory.write(self.inventory)
            self.host.say(f"{self.file} has changed; commit it.")
        for_each([self.stations[node] for node in lacking], Station.create_volumes)
        self.host.say("Checking the certificates.", stderr=True)
        self.certificates(nodes).update(is_new_cluster=is_new)

    def nodes_with_data(self) -> list[str]:
        kept = [
            node for node, has in for_each(self.stations, lambda node: self.stations[node].has_volumes()).items() if has
        ]
        self.provide_image([node for node in kept if not self.stations[node].has_image()])
        return [node for node, has in for_each(kept, lambda node: self.stations[node].has_data()).items() if has]

    def is_empty(self) -> bool:
        """Whether no cluster exists. An unreachable host or a locked node may belong to one."""
        return not (self.nodes_with_data() or self.problems or self.with_keys("find . -name tls.key.locked"))

    def record_size(self, size: int) -> None:
        """The file lists the machines, also those that a recovery has left out."""

    def forget(self, nodes: Sequence[str]) -> None:
        if not (gone := [node for node in nodes if node in self.inventory.machines]):
            return
        for node in gone:
            if (station := self.stations.pop(node, None)) is not None:
                station.remove_all_containers()
                station.delete_certificates()
                self.host.say(f"The former data of {node} stays on {station.machine.ssh}, in {station.project}-data.")
        if (certificates := self.certificates()).has_authority():
            certificates.update(revoked=gone)
        else:
            self.warn(
                f"warning: the keys of {', '.join(gone)} stay valid. In the clone with the CA, run `replog cert revoke"
                f" NODE --dir {self.environment.link}` for each, and then `{self.program} certificates`."
            )
        machines = {node: machine for node, machine in self.inventory.machines.items() if node not in gone}
        self.inventory = replace(self.inventory, machines=machines)
        inventory.write(self.inventory)
        self.host.say(f"{self.file} has changed; commit it.")

    # -- Their containers -------------------------------------------------------------------------

    def container(self, node: str) -> dict[str, Any] | None:
        return self.station(node).container()

    def docker_environment(self, node: str) -> Mapping[str, str]:
        return self.station(node).engine.environment

    def docker_on(self, node: str, *arguments: str, streams: Streams = Streams.SHOWN) -> Result:
        return Host(self.docker_environment(node)).run("docker", *arguments, streams=streams)

    def compose_files(self) -> list[str]:
        return [self.environment.compose_file]

    def inside(self, node: str, *command: str, streams: Streams = Streams.SHOWN) -> Result:
        station = self.station(node)
        try:
            container, problem = station.running_id(), f"{station.name} is not running"
        except Failure as failure:  # callers treat a lost host like a node that is down
            container, problem = "", str(failure)
        if not container:
            if streams is not Streams.SILENT:
                self.warn(problem)
            return Result(1, "")
        return Host(station.engine.environment).run("docker", "exec", container, *command, streams=streams)

    def offline(
        self,
        node: str,
        *arguments: str,
        program: str = "",
        streams: Streams = Streams.SHOWN,
        piped: str | None = None,
    ) -> Result:
        if not self.station(node).has_volumes():
            self.warn(f"{self.stations[node].name} has no volumes")
            return Result(1, "")
        options = [*(("--entrypoint", program) if program else ()), *(("--volume", self._mount) if self._mount else ())]
        if arguments[:2] == ("backup", "restore"):  # its trial needs members, which no node's settings have
            options += ["--env", f"REPLOG_INITIAL_MEMBERS={node}={self.address(node)}"]
        return self._compose(
            node, "run", "--rm", "-T", *options, "node", *arguments, streams=streams, piped=piped or ""
        )

    def start(self, nodes: Sequence[str], *options: str) -> None:
        self._separate_local_cluster()
        for node in nodes:
            self.host.say(f"Starting {self.station(node).name}.")
            self._locked_station(node).tidy_containers()
            self.require(self._compose(node, "up", "--detach", *options, "node", streams=self.progress))

    def stop(self, nodes: Sequence[str]) -> None:
        running = [self._locked_station(node) for node in nodes if self.station(node).container() is not None]
        if running:
            self.host.say(f"Stopping {', '.join(station.node for station in running)}.")
        for_each(running, Station.stop_container)

    def remove(self, nodes: Sequence[str]) -> None:
        for_each([*map(self._locked_station, nodes)], Station.remove_container)

    def check_started(self) -> None:
        if not self.nodes_with_data():
            raise Failure(f"the cluster has not been started yet; run: {self.program} up")
        if missing := [node for node in self.stations if node in self._joining or not self.has_volumes(node)]:
            raise Failure(
                f"the cluster lacks {', '.join(missing)}. Fetch the current {self.file} from git; if yours is current,"
                f" run `{self.program} up`, or add {self.options_without(missing)}"
            )

    def check_links(self) -> None:
        """A new firewall rule spares the open connections, so the cluster still looks healthy.

        A node that is not ready is left out, since the deployment may be what repairs it.
        """
        self.host.say("Checking the ports and the names.")
        ready = {node: each for node, each in self.stations.items() if self.is_ready(node)}
        checks.check_network(ready, list(ready))

    def check_can_start(self, nodes: Sequence[str]) -> None:
        def check(node: str) -> None:
            station = self.station(node)
            try:
                station.tidy_containers()
                if station.has_volumes() and station.has_image():
                    self.offline(node, program="true", streams=Streams.QUIET).checked()
                else:
                    self._compose(node, "config", "--quiet").checked()
            except Failure as failure:
                refusal = f"{station.name} cannot get a new container, so no node was stopped"
                raise Failure(f"{failure}\n{refusal}".lstrip()) from None

        self.host.say("Checking that the hosts can start containers.", stderr=True)
        for_each(nodes, check)

    def show_status(self, contact: str = "node1") -> None:
        """A new node gets the image that the cluster runs, but the settings of this clone."""
        super().show_status(contact)
        containers = for_each(self.stations.values(), Station.container).values()
        if names := checks.differing_settings(filter(None, containers)):
            self.warn(
                f"warning: the nodes differ in {escape(', '.join(names))}. To give all of them this clone's settings,"
                f" run: {self.program} upgrade --no-build"
            )

    def _container(self, node: str) -> dict[str, Any]:
        if (container := self.station(node).container()) is None:
            raise Failure(f"{self.station(node).name} has no container")
        return container

    def restart_count(self, node: str) -> str:
        return str(self._container(node)["RestartCount"])

    def log_tail(self, node: str) -> str:
        station = self.station(node)  # a node logs to its standard error, which the user sees
        return Host(station.engine.environment).run("docker", "logs", "--tail=5", self._container(node)["Id"]).output

    def log_command(self, node: str) -> str:
        name = self.inventory.project
        with suppress(Failure):
            name = self._container(node)["Name"].lstrip("/")
        return f"docker --host ssh://{self.inventory.machines[node].ssh} logs {name}"

    # -- The application's containers -------------------------------------------------------------

    @property
    def project(self) -> str:
        return self.inventory.project

    def _find_applications(self) -> list[str]:
        config = self._compose(self.reachable_nodes()[0], "config", "--format", "json", streams=Streams.QUIET).checked()
        self._clients = []
        for name, service in json.loads(config)["services"].items():
            if name != "node" and plain_name(service.get("image", "")) == plain_name(self.image_name()):
                role, roles = service.get("labels", {}).get(_ROLE_LABEL, "writer"), [each.value for each in ClientRole]
                if role not in roles:
                    raise Failure(f"the label {_ROLE_LABEL} of {name} is {role}, but must be one of {', '.join(roles)}")
                self._clients.append(Application(name, ClientRole(role), service.get("user", NODES_USER)))
        return [each.service for each in self._clients]

    def application_nodes(self) -> Sequence[str]:
        return [node for node in self.member_nodes() if self.has_volumes(node)]

    def place_of(self, node: str) -> str:
        return f" on {self.inventory.machines[node].ssh}"

    def start_applications(self, node: str, services: Sequence[str]) -> None:
        self._locked_station(node)
        volumes = {name: volume_name(self.project, name) for name in services}
        with_certificates = {
            "services": {name: {"volumes": [f"{volume}:/certificates:ro"]} for name, volume in volumes.items()},
            "volumes": {volume: {"name": volume, "external": True} for volume in volumes.values()},
        }
        arguments = ("up", "--detach", "--no-deps", "--no-build", *services)
        self.require(self._compose(node, *arguments, streams=self.progress, overrides=[with_certificates]))

    # -- The image, the certificates and the backups ----------------------------------------------

    def _distribute(self, source: Engine, image: str) -> list[Station]:
        return images.distribute(self.host, source, image, [*map(self._locked_station, self.stations)])

    def _built(self) -> tuple[Engine, str]:
        checks.check_machines(self.stations, ())
        return images.build(self, next(iter(self.stations.values())))

    @contextmanager
    def _image_on_trial(self, source: Engine, image: str) -> Iterator[None]:
        changed = self._distribute(source, image)
        try:
            yield
        except BaseException:
            images.take_back(changed)
            raise

    def new_image(self) -> AbstractContextManager[None]:
        return self._image_on_trial(*self._built())

    def kept_image(self, digest: str, name: str) -> AbstractContextManager[None]:  # noqa: ARG002 - it never changes
        if (found := images.kept(self.stations.values(), digest)) is None:
            raise Failure(f"no host has the image {digest}")
        return self._image_on_trial(*found)

    def align_images(self, preferred: Sequence[str]) -> None:
        stations = [*map(self.station, preferred or self.stations)]
        found = {each: digest for each in stations if (digest := each.images.digest(each.image))}
        for digest, _ in Counter(found.values()).most_common(1):
            source = next(each for each in found if found[each] == digest)
            self._distribute(source.engine, source.image)

    def image_name(self) -> str:
        return next(iter(self.stations.values())).image

    def image_store(self, node: str) -> ImageStore:
        return self.station(node).images

    def build(self) -> None:
        self._distribute(*self._built())

    def build_command(self) -> str:
        return f"{self.program} build"

    def python_output(self, program: str) -> str:
        """The program makes a private key, so it runs on the operator's machine if it can."""
        first = next(iter(self.stations.values()))
        if images.local_engine(first) is None and first.has_image():
            engine, image = first.engine, first.image
        else:
            engine, image = images.build(self, first)
        return engine.output(*BRIEFLY, "--network=none", "--entrypoint=python3", image, "-c", program).decode()

    def _equipped(self) -> dict[str, Station]:
        found = for_each(self.stations.values(), lambda station: station.has_volumes() and station.has_image())
        return {station.node: station for station, is_equipped in found.items() if is_equipped}

    def certificates(self, joining: Sequence[str] = ()) -> Certificates:
        """Return those of the members, and of the nodes that this command is `joining`."""
        outside = self._joining - {*joining}
        stations = {node: station for node, station in self._equipped().items() if node not in outside}
        return Certificates(self.host, self.inventory, stations, self._clients if self.applications() else ())

    def issue_certificates(self, *, is_quiet: bool = False) -> None:  # noqa: ARG002 - only changes are shown
        self.certificates().update()

    def certificates_of_majority(self) -> Certificates:
        """For a change of the CA. A host that does not respond gets it from a later command."""
        if 2 * len(self.nodes_with_data()) <= len(self.inventory.machines) and self.find_contact() is None:
            raise Failure(f"too few hosts with data respond. If a majority is lost, first run: {self.program} recover")
        return self.certificates()

    def renew_certificates(self) -> None:
        """Unlike other commands, this one fails unless every node gets its files."""
        (certificates := self.certificates()).require_authority()
        certificates.update()
        if self.problems:
            raise Failure(f"{', '.join(self.problems)} could not be updated; repeat the command when the host is back")
        self.host.say("All nodes have current certificates and revocations.")

    def with_keys(self, script: str, *, piped: str = "", node: str = "") -> str:
        stations = [self.station(node)] if node else self._equipped().values()
        outputs = for_each(stations, lambda each: each.shell(f"cd /store/certificates; {script}", given=piped.encode()))
        return b"".join(outputs.values()).decode(errors="replace")

    @contextmanager
    def _mounting(self, station: Station) -> Iterator[str]:
        with backup_files.scratch_volume(station) as self._mount:
            try:
                yield self._mount
            finally:
                self._mount = ""

    @contextmanager
    def backup_source(self, arguments: Sequence[str]) -> Iterator[Sequence[str]]:
        station, found = self.station(self.reachable_nodes()[0]), backup_files.location_in(self.inventory, arguments)
        if not (station.has_volumes() and station.has_image()):
            raise Failure(f"{station.name} has never started. To check a backup, run: {self.program} restore --dry-run")
        if found is None or not found[1].exists():  # it is in S3, or on storage that the hosts mount
            yield arguments
            return
        position, path = found
        self.host.say(f"Copying {path} to {station.machine.ssh}.", stderr=True)
        with self._mounting(station) as mount:
            yield [*arguments[:position], backup_files.upload(station, mount, path), *arguments[position + 1 :]]

    def create_backup(self, contact: str, arguments: Sequence[str]) -> None:
        if (found := backup_files.location_in(self.inventory, arguments)) is None:
            self.inside(contact, "replog", "backup", "create", *arguments).checked()
            return
        (position, target), station = found, self.station(contact)
        if target.is_file():
            raise Failure(f"{target} exists; nothing was changed")
        (target if arguments[position].endswith("/") else target.parent).mkdir(parents=True, exist_ok=True)
        there = f"{backup_files.MOUNTED}/{'' if target.is_dir() else target.name}"
        with self._mounting(station) as mount:
            self.offline(
                contact, "backup", "create", *arguments[:position], there, *arguments[position + 1 :]
            ).checked()
            self.host.say(f"Copying the backup from {station.machine.ssh} to this machine.", stderr=True)
            saved = backup_files.download(station, mount, target)
        self.host.say(f"The backup is on this machine, in {saved}.", stderr=True)

    def serve_status_page(self) -> None:
        if not Path(certificates := self.inventory.client_certificates, "tls.crt").exists():
            raise Failure(f"this machine has no client certificate; `{self.program} certificates` issues one")
        port = env_file.setting(self.host, "REPLOG_PAGE_PORT") or "7080"
        if not port.isdecimal():
            raise Failure(f"REPLOG_PAGE_PORT must be a number, but is {port}")
        with PageProxy(("127.0.0.1", int(port)), self.inventory.endpoints, str(certificates)) as proxy:
            self.host.say(f"Open http://127.0.0.1:{port}/{proxy.token}/ on this machine. Ctrl-C closes it.")
            with suppress(KeyboardInterrupt):
                proxy.serve_forever()
