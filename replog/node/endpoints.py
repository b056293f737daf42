"""`Endpoints`: offers a group's services, pages, metrics and handshake on a host."""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterator, Mapping
from functools import cache
from typing import Final, Protocol

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import Metric

from replog.client.stall_watch import StallWatch
from replog.config import ClusterConfig, NodeConfig, first_difference
from replog.errors import ConfigError, NodeStopped, PortTaken
from replog.net.certificates import Certificates
from replog.net.grpc import Answer, GrpcMethods, UnaryCall
from replog.net.scheduling import cancel_and_wait
from replog.net.slots import slots_allowed
from replog.net.streams import UNIMPLEMENTED, Refused, Stream
from replog.node.backup.exporter import Exporter
from replog.node.backup.shipper import Shipper
from replog.node.driver.owner import Owner
from replog.node.erasure import Erasure
from replog.node.group import Group
from replog.node.handlers.admin import FORWARDED, AdminService
from replog.node.handlers.clock_reports import ClockReports
from replog.node.handlers.health import CHECK, WATCH, HealthService
from replog.node.handlers.interfaces import MoreServices, ServedForOperators
from replog.node.handlers.log import ClientService
from replog.node.handlers.reflection import REFLECTION, ReflectionService
from replog.node.handlers.request_metrics import request_metrics
from replog.node.handlers.roles import Roles
from replog.node.host import Host
from replog.node.http_api.rules import HttpApi
from replog.node.machine_kind.peers import machine_name, other_kind
from replog.node.member_address import check_member_address, may_have_moved
from replog.node.member_status import statuses_of
from replog.node.metrics.application import usable
from replog.node.metrics.collector import NodeCollector
from replog.node.metrics.definitions import Counts
from replog.node.observations import RepairLog
from replog.node.pages import MonitoringPages
from replog.node.recent_events import Condition, RecentEvents
from replog.node.service_context import NodeCalls
from replog.node.service_port.port import ServicePort
from replog.node.status import NodeStatus
from replog.node.status_page.view import StatusPage
from replog.raft.events import LeaderChanged, MembershipChanged
from replog.replica.effects import MessageRejected, Observe
from replog.replica.memory import Memory
from replog.replica.replica import Replica
from replog.rpc import admin_pb2 as pb
from replog.rpc.methods import CLIENT_PROTOCOL, CLOCK_PROTOCOL, PEER_PROTOCOL, SESSION
from replog.security.callers import ANONYMOUS, UNINVITED
from replog.statemachine.kinds import are_alike
from replog.system.memory_budget import fitted_bytes
from replog.text.loggers import named_logger, report_suppressed
from replog.transport import WireLimits
from replog.transport.handshake import ReplicaHandshake
from replog.types import NodeId

logger = named_logger("replog")

_HEALTH_SECONDS: Final = 0.25
"""Interval of housekeeping, including updates of the gRPC health status."""
_PEERS_PART: Final = 8
"""A separate peer listener gets 1/n of the process's connection slots."""


_ALL_ADDRESSES: Final = ("0.0.0.0", "[::]", "::")  # noqa: S104 - nothing is bound here
_FORMAT_1_PEERS: Final = "/replog.raft.v1.Raft/Deliver"


def _member_address(cluster: ClusterConfig, replica: Replica | None, node_id: NodeId) -> str | None:
    """The address that the other members have for this node, or None if it has not joined yet."""
    if replica is not None and (moved := replica.peers.relocation.addresses.get(node_id)):
        return moved
    member = replica.core.membership.members.get(node_id) if replica is not None else None
    return member.address if member is not None and member.address else cluster.initial_members.get(node_id)


def _advertised(cluster: ClusterConfig, replica: Replica | None, config: NodeConfig) -> str:
    """The advertised address, or empty for the bound one. Raises `ConfigError`."""
    if config.advertise_address:
        return config.advertise_address
    bind_address = config.peer_bind_address or config.bind_address
    if bind_address.rpartition(":")[0] not in _ALL_ADDRESSES:
        return ""
    listed = _member_address(cluster, replica, config.node_id)
    if listed is None:
        raise ConfigError("advertise_address", "", f"host:port, as others cannot reach this node at {bind_address}")
    return listed


def check_host(cluster: ClusterConfig, config: NodeConfig, *, has_data: bool) -> None:
    """Raise the `ConfigError` that a start would, before the data directory is opened."""
    WireLimits.of(cluster).check(config)
    if not has_data:  # otherwise the stored membership may have the address
        _advertised(cluster, None, config)


class ServedNode(ServedForOperators, NodeCalls, Protocol):
    """What the endpoints need of `replog.node.node.Node`."""


class Endpoints:
    """Serves from `start` to `stop`. `stop` also cleans up after a failed start."""

    def __init__(
        self,
        node: ServedNode,
        host: Host,
        group: Group,
        replica: Replica,
        repair_log: RepairLog,
        exporter: Exporter,
        registry: CollectorRegistry,
        services: MoreServices | None,
        for_nodes: Mapping[str, Answer],
        shipper: Shipper | None,
    ) -> None:
        """`for_nodes`: gRPC methods that are also served at `peer_bind_address`."""
        self.services = services
        self._host = host
        self._shipper = shipper
        self._node = node
        self._group = group
        self._exporter = exporter
        self._replica = replica
        versioned = replica.application.versioned
        self._state_machines: dict[NodeId, str] = {}
        """The state machine that each peer reported in its last handshake."""
        self.identity = ReplicaHandshake(
            replica,
            _advertised(group.cluster, replica, group.config),
            machine_name(group.state_machine),
            versioned.known_commands() if versioned is not None else b"",
            self._peer_seen,
        )
        self._repair_log = repair_log
        self.certificates, self._audit = certificates, audit = host.certificates, host.audit
        self.transport, self.ticker = host.connect(self.identity)
        if services is not None:
            group.services.roles.add(services.for_admins)
        roles = self._roles = Roles(
            audit,
            lambda member: member in replica.core.membership.members,
            services.needs if services is not None else None,
            group.services.roles,
            services.missing_rights if services is not None else None,
        )
        self._client_service = ClientService(group, roles)
        self._clock_reports = ClockReports(replica, self.ticker)
        files = group.config.certificate_files
        for_thread = cache(lambda: Certificates(files, listens=False) if files is not None else None)
        self.stalls = StallWatch(group.peers, for_thread, None, in_thread=True)
        self._admin_service = AdminService(
            node, exporter.export, audit, lambda: statuses_of(group.peers.peer_addresses(), certificates), self._erase
        )
        admin_methods = self._admin_service.methods
        self._for_nodes = {**for_nodes, **{path: admin_methods[path] for path in FORWARDED}}
        self._events = RecentEvents(group.config.node_id)
        self._alarms: dict[str, str] = {}
        """The text of each kind of alarm that has been logged; empty once it is disarmed."""
        self._health_service = HealthService()
        self._status_page = StatusPage(
            self._read, group.peers.peer_addresses, group.services.built_in.page_figures, certificates, self._events
        )
        self._pages = MonitoringPages(
            registry,
            alive=self._not_alive_reason,
            ready=node.not_ready_reason,
            more=self._status_page.pages,
            roles=roles,
            services=services,
        )
        self.http_api = HttpApi(node, self._client_service.shared, self._pages.answer)
        reflection = ReflectionService(services.service_files if services is not None else tuple)
        self._methods = GrpcMethods(
            {
                **admin_methods,
                **for_nodes,
                CHECK: self._check_health,
                **(services.unary if services is not None else {}),
            },
            {
                SESSION: self._client_service.converse,
                _FORMAT_1_PEERS: _refuse_format_1,
                WATCH: self._health_service.watch,
                **dict.fromkeys(REFLECTION, reflection.converse),
                **(services.streaming if services is not None else {}),
            },
            self.http_api.answer,
            message_bytes_max=host.limits.envelope_bytes_max,
            refusal=roles.refusal,
        )
        self.bound_service_address = ""
        """The address of the service's own port, if there is one."""
        with_port = group.services.with_port
        self.service_port = ServicePort(with_port, node, self._client_service.shared) if with_port is not None else None
        self._registry = registry
        self.collector: NodeCollector = NodeCollector(
            registry, self._read, self._service_metrics, group.conditions, self._application_metrics
        )
        self._health: asyncio.Task[None] | None = None
        self._address_check: asyncio.Task[None] | None = None
        self._owner: Owner | None = None
        self.bound_address = ""
        """`host:port` after `start`, with the actual port if port 0 was requested."""

    async def _erase(self, request: pb.EraseRequest, timeout: float | None) -> pb.AdminReply:
        return await Erasure(self._group, self._shipper, timeout).answer(request)

    def observe(self, observed: Observe) -> None:
        """Record rejected peer messages in the audit log, and tell clients of changes."""
        self._events.observe(observed)
        for event in observed.events:
            if isinstance(event, MessageRejected):
                member = self._replica.core.membership.members.get(event.source)
                address = member.address if member is not None else ""
                self._audit.refused(address, ANONYMOUS, PEER_PROTOCOL, f"{event.source}: {event.reason}")
            elif isinstance(event, LeaderChanged | MembershipChanged):
                self._client_service.announce()

    async def start(self, owner: Owner) -> None:
        """Bind the listeners, then start serving. Raises `PortTaken`."""
        self._owner = owner
        peer_address = await self._bind()
        self.identity.bound_to(peer_address)
        if listed := _member_address(self._group.cluster, self._replica, self._group.config.node_id):
            if self._group.config.advertise_address or may_have_moved(listed, self.identity.address):
                self._replica.admission.routes.note_own_address(self.identity.address)
            self._address_check = check_member_address(self._group.config, listed, peer_address)
        self._fit_to(owner.replica.space.memory)
        await self._host.start(owner)
        if port := self.bound_service_address:
            logger.info("%s: the service's port is %s", self._group.config.node_id, port)
            if not self._group.config.serves_others:  # the service's protocol has no way to tell a client
                text = "%s: the service's port %s closes every connection, because %s"
                logger.warning(text, self._group.config.node_id, port, UNINVITED.flaw)
        if self.services is not None:
            self.services.start(self._audit)
        self._health = asyncio.get_running_loop().create_task(self._renew_health(), name="replog-health")

    def _fit_to(self, memory: Memory) -> None:
        shared, bursts, listeners = self._client_service.shared, self._group.bursts, self._host.listeners
        bursts.begin_guarding(
            can_grow=lambda size_bytes: memory.can_grow(size_bytes + memory.unit_bytes),
            unsent=lambda: (size for listener in listeners for size in listener.slots.unsent()),
            quotas=(shared.messages, shared.proposals, *(listener.slots.unfinished for listener in listeners)),
        )
        for listener in listeners:
            listener.slots.guard_with(bursts)
        shared.fit_to(limit_bytes := memory.limit_bytes)
        if limit_bytes:
            bursts.backlogs.begin_guarding(
                fitted_bytes("backlogs", limit_bytes, limit_bytes),
                is_short=lambda: not memory.can_grow(fitted_bytes("short", limit_bytes, limit_bytes)),
                connections=lambda: (slot for listener in listeners for slot in listener.slots),
            )

    async def _bind(self) -> str:
        """Returns the address for peers."""
        host, config, roles, pages = self._host, self._node.config, self._roles, self._pages.answer
        for_peers = roles.guard({PEER_PROTOCOL: self.transport.upgrade, CLOCK_PROTOCOL: self._clock_reports.upgrade})
        upgrades = ({} if config.peer_bind_address else for_peers) | roles.guard(
            {CLIENT_PROTOCOL: self._client_service.upgrade, CLOCK_PROTOCOL: self._clock_reports.upgrade}
        )
        allowed = slots_allowed()
        of_peers = allowed // _PEERS_PART if config.peer_bind_address else 0
        self.bound_address = at = await host.bind(
            config.bind_address, allowed - of_peers, self.http_api.answer, upgrades, self._methods
        )
        if (port := self.service_port) is not None:
            try:
                self.bound_service_address = await host.listeners[0].bind(port.address(config), port.protocol)
            except PortTaken as error:
                error.args = (f"{error} with service_bind_address",)
                raise
        if config.peer_bind_address:
            upgrades = for_peers | roles.guard({CLIENT_PROTOCOL: self._client_service.upgrade_for_node})
            methods = GrpcMethods(
                self._for_nodes, {}, pages, message_bytes_max=host.limits.notice_bytes_max, refusal=roles.refusal
            )
            at = await host.bind(config.peer_bind_address, of_peers, pages, upgrades, methods)
        return at

    def end_monitoring_streams(self) -> None:
        """End the streams that outlast a closed gate, so that a drain need not wait for them."""
        self._health_service.close()
        self._status_page.feed.close()

    async def stop(self) -> None:
        self.collector.close()
        self._clock_reports.close()
        await self.stalls.close()
        await cancel_and_wait(self._health)
        await cancel_and_wait(self._address_check)
        if self.service_port is not None:
            await self.service_port.close()
        if self._owner is not None:
            self.end_monitoring_streams()
            self._client_service.close()
            if self.services is not None:
                await self.services.stop()
            await self._admin_service.close()

    def _peer_seen(self, node: NodeId, settings: ClusterConfig | None, state_machine: str, commands: bytes) -> None:
        if settings is not None:
            self._settings_seen(node, settings)
        self._application_seen(node, state_machine, commands)

    def _settings_seen(self, node: NodeId, theirs: ClusterConfig) -> None:
        settings, ours = self._replica.peers.settings, self._node.cluster
        was_different = node in settings.differing
        settings.seen(node, theirs)
        if not was_different and theirs.fingerprint() != ours.fingerprint():
            name, found, own = first_difference("settings", theirs.fingerprint(), ours.fingerprint())
            logger.warning(
                "%s: %s has %s = %s, and this node has %s; that is expected only during a rolling restart",
                self._node.config.node_id,
                node,
                name,
                found,
                own,
            )

    def _application_seen(self, node: NodeId, theirs: str, commands: bytes) -> None:
        """Warn once about a different state machine. It is not refused, since it may be renamed."""
        peers, machine = self._replica.peers, self._replica.application.state_machine
        ours = machine_name(machine)
        is_alike = not theirs or are_alike(ours, theirs)
        peers.fitness.connected(node, theirs, other_kind=other_kind(machine, theirs), is_alike=is_alike)
        peers.intents.forget(node)
        self._replica.announcer.commands_seen(node, commands)
        if not is_alike and theirs != self._state_machines.get(node):
            logger.warning(
                "%s: different state machines: this node has %s, but %s has %s, so their results differ; unless an"
                " upgrade renamed the class, restart the misconfigured node with the right one",
                self._node.config.node_id,
                ours,
                node,
                theirs,
            )
        self._state_machines[node] = theirs

    async def _renew_health(self) -> None:
        while True:
            self._repair_log.report()
            self._exporter.sample_clock()
            self._audit.report_suppressed()
            report_suppressed()
            if self.certificates is not None:
                self.certificates.poll()
                removed = self._roles.removed()
                for listener in self._host.listeners:
                    listener.poll(removed)
            self._host.troubles.poll(self._host.listeners)
            self._update_health()
            self._log_alarms()
            self._group.services.conditions()  # a scrape in another thread gets these
            self._group.services.not_ready_reason()
            self._events.follow(self._conditions())
            await asyncio.sleep(_HEALTH_SECONDS)

    def _log_alarms(self) -> None:
        node = self._node.config.node_id
        active = {each.kind: each.text for each in self._group.services.built_in.alarms()}
        for kind, text in (dict.fromkeys(self._alarms, "") | active).items():
            if text and not self._alarms.get(kind):
                logger.warning("%s: the alarm %s is active: %s", node, kind, text)
            elif self._alarms.get(kind) and not text:
                logger.info("%s: the alarm %s was disarmed", node, kind)
            self._alarms[kind] = text

    def _conditions(self) -> Iterator[Condition]:
        node, space = self._node.config.node_id, self._replica.space
        for kind, text in self._alarms.items():
            yield Condition(bool(text), f"the alarm {kind} is active", f"the alarm {kind} was disarmed")
        for peer in sorted(self._replica.core.membership.members.keys() - {node}):
            yield Condition(bool(self.transport.peer_error(peer)), f"{peer} is unreachable", f"{peer} is reachable")
        for resource, is_low in (("disk space", space.is_disk_low), ("memory", space.memory.is_low)):
            yield Condition(is_low, f"{node} is low on {resource}", f"{node} has enough {resource} again")

    def _update_health(self) -> None:
        self._health_service.set_serving(serving=not self._node.not_ready_reason())

    def _check_health(self, call: UnaryCall, data: bytes) -> None:
        """Answer with the current health, not that of the last housekeeping round."""
        self._update_health()
        self._health_service.check(call, data)

    def _not_alive_reason(self) -> str:
        failure = self._node.failure
        return f"failed: {failure}" if failure is not None else ""

    def _service_metrics(self) -> Iterator[Metric]:
        services = self.services
        more = services.requests if services is not None else {}
        yield from request_metrics(
            {"native": self._client_service.shared.requests, "http": self.http_api.requests, **more}
        )
        if services is not None:
            yield from services.metrics()

    def _application_metrics(self, taken: Container[str]) -> Iterator[Metric]:
        services = self._group.services
        yield from usable(services.metrics(), taken, services.failures, "metrics")
        yield from usable(self._replica.application.metrics(), taken, services.failures, "state_metrics")

    def _read(self) -> tuple[NodeStatus, Counts]:
        node, owner = self._node, self._owner
        if owner is None:
            raise NodeStopped("the node has not been started")
        seen = self._group.observations
        slots = [listener.slots for listener in self._host.listeners]
        refused_for_room = (
            sum(each.requests_refused for each in slots)
            + self._client_service.refused_for_room
            + self._admin_service.calls.refused_for_room
            + self._status_page.refused_for_room
            + (self.services.refused_for_room if self.services is not None else 0)
        )
        return node.status(), Counts(
            owner=owner,
            transport=self.transport.counters,
            events=seen,
            persisted_bytes=owner.persister.persisted_bytes,
            refusals=self._audit.refusals,
            snapshots_installed=seen.snapshots_installed + owner.replica.state.replacements,
            connections=sum(map(len, slots)),
            connections_shed=sum(each.refused for each in slots),
            unfinished_bytes=sum(each.unfinished.used for each in slots),
            requests_refused_for_quota=refused_for_room,
            deadlines_missed=sum(each.deadlines_missed for each in slots) + self._client_service.deadlines_missed,
            status_pages=self._status_page.feed.watchers,
            is_ready=not node.not_ready_reason(),
        )


async def _refuse_format_1(_stream: Stream) -> None:
    raise Refused(UNIMPLEMENTED, "nodes of data format 1 cannot talk to later ones: stop all nodes and upgrade replog")
