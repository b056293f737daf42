"""The calls that a node makes to its seeds and to the other nodes that it finds."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cached_property
from statistics import multimode
from typing import Final

from replog.client.admin import AdminClient, Unreachable
from replog.config import SEEDS_MAX, NodeConfig
from replog.errors import PeerRefused, ReplogError
from replog.net import streams
from replog.net.certificates import HTTP2, Certificates
from replog.net.dial import ConnectFailed, resolve
from replog.node.joining.profile import Profile, View
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods
from replog.types import NodeId

DISCOVER_SECONDS: Final = 2.0
"""The timeout of a name lookup, and of a `Discover` call."""
REQUEST_SECONDS: Final = 10.0
"""The timeout of the other calls, in which the server calls back and writes to its disk."""


class _Client(AdminClient):
    def __init__(self, address: str, seconds: float, config: NodeConfig, certificates: Certificates | None) -> None:
        super().__init__(address, timeout=seconds, tls=config.certificate_files or "")
        self._channel.use_certificates(certificates)

    async def call(self, method: str, own: Profile) -> pb.JoinReply:
        reply = pb.JoinReply()
        await self._ask(method, pb.JoinRequest(sender=own.encode()), reply, harmless=True)
        return reply

    def _error(self, method: str, error: streams.Refused, *, harmless: bool) -> ReplogError:
        if error.status in (streams.UNIMPLEMENTED, streams.PERMISSION_DENIED):
            return PeerRefused(
                f"{self.address}: {error.text[:200]}; if it runs a release without joining by address, upgrade it, or "
                "use `replog member add-learner NODE ADDRESS`"
            )
        return super()._error(method, error, harmless=harmless)


class Seeds:
    """Discovery in rounds. It asks the seeds, and the nodes that have asked this one."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._callers: dict[str, None] = {}
        """The addresses of nodes that have called, for as long as they answer."""
        self._refusals: dict[str, str] = {}

    @cached_property
    def _certificates(self) -> Certificates | None:
        files = self._config.certificate_files
        return Certificates(files, listens=False, alpn=HTTP2) if files is not None else None

    async def call(self, address: str, method: str, own: Profile) -> tuple[Profile, str]:
        """Returns the profile of the node at `address`, and its refusal, if any.

        Each call has its own connection, so that a load balancer can choose another node. Raises
        `Unreachable` if no node of this `cluster_id` answers, and another `ReplogError` if the
        answer does not tell.
        """
        seconds = DISCOVER_SECONDS if method == methods.DISCOVER else REQUEST_SECONDS
        async with _Client(address, seconds, self._config, self._certificates) as client:
            reply = await client.call(method, own)
        other = Profile.decode(reply.sender)
        if other.cluster_id != own.cluster_id:
            raise Unreachable(f"{address}: its cluster_id is {other.cluster_id}, not {own.cluster_id}")
        return other, reply.refusal[:1000]

    async def why_unreachable(self, own: Profile, other: Profile) -> str:
        """Why `other` cannot be reached at its advertised address; empty if it can."""
        try:
            found, _ = await self.call(other.address, methods.DISCOVER, own)
            error = "" if found.is_same_node(other) else f"{other.address}: another node answers ({found.node_id})"
        except ReplogError as failure:
            error = str(failure)
        return error and f"{own.node_id} cannot reach {other.node_id} at its advertise_address: {error}"

    async def leaders(self, own: Profile, view: View) -> list[str]:
        """The address of the leader that most nodes in `view` name; several if there is a tie.

        A test cluster that was made from a copy has the same `cluster_id`, and may have the address
        of a seed that is gone. Terms cannot tell it from the real cluster. A node that is cut off
        may still name a former leader, so rival leaders count only if they confirm their role.
        """
        by_node = {each.process: each.leader_address for each in view.profiles.values()}
        named = [address for address in by_node.values() if address]
        if len(rivals := sorted(set(named))) < 2:
            return rivals
        # A leader may know itself by its IP address, and its followers by a host name.
        found = dict(zip(rivals, await asyncio.gather(*(self._leader_at(each, own) for each in rivals)), strict=True))
        addresses = {leader: address for address, leader in found.items()}
        return sorted(addresses[leader] for leader in multimode(filter(None, map(found.get, named))))

    async def _leader_at(self, address: str, own: Profile) -> tuple[NodeId, int, str] | None:
        """The `Profile.process` of the node at `address`, if it leads."""
        try:
            found, _ = await self.call(address, methods.DISCOVER, own)
        except ReplogError:
            return None
        return found.process if found.leader_address == found.address else None

    def add(self, address: str) -> None:
        """Ask `address` too in the next round."""
        if len(self._callers) < SEEDS_MAX:
            self._callers[address] = None

    async def discover(self, own: Profile) -> View:
        profiles: dict[str, Profile] = {}
        errors: dict[str, str] = {}

        async def ask(address: str) -> None:
            try:
                profiles[address], _ = await self.call(address, methods.DISCOVER, own)
                self._refusals.pop(address, None)
            except Unreachable as error:
                errors[address] = str(error)
                self._callers.pop(address, None)
            except ReplogError as error:
                errors[address] = str(error)
                if address in seeds:
                    self._refusals[address] = str(error)

        names = await asyncio.gather(*map(_resolved, self._config.join))
        seeds = [address for addresses in names for address in addresses]
        await asyncio.gather(*map(ask, dict.fromkeys([*seeds, *self._callers])))
        self._refusals = {address: text for address, text in self._refusals.items() if address in seeds}
        counted = [address for addresses in names for address in _of_one_family(addresses, profiles)]
        return View(
            seeds=tuple(dict.fromkeys(counted)),
            profiles=dict(sorted(profiles.items())),
            errors={address: errors[address] for address in counted if address in errors},
            refusals=dict(sorted(self._refusals.items())),
        )


async def _resolved(seed: str) -> list[str]:
    """A name that does not resolve is kept, so that calling it reports why."""
    with suppress(ConnectFailed, TimeoutError):
        async with asyncio.timeout(DISCOVER_SECONDS):
            return await resolve(seed) or [seed]
    return [seed]


def _of_one_family(addresses: list[str], profiles: dict[str, Profile]) -> list[str]:
    """A dual-stack name lists each node twice, though it may listen on only one of the two."""
    families = [[each for each in addresses if each.startswith("[") == is_ipv6] for is_ipv6 in (False, True)]
    return max(families, key=lambda family: (sum(each in profiles for each in family), len(family)))
