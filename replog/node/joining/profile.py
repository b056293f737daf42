"""What nodes tell each other about themselves, and what one round of discovery has found."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields

from replog.config import check_address, check_name, first_difference
from replog.errors import ConfigError, MalformedMessage
from replog.rpc import admin_pb2 as pb
from replog.statemachine.kinds import are_alike
from replog.types import NodeId, Term


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """One node at one moment."""

    cluster_id: str
    node_id: NodeId
    incarnation: int
    address: str
    """The advertised address."""
    settings: str = ""
    """See `ClusterConfig.fingerprint`."""
    state_machine: str = ""
    cluster_version_max: int = 0
    knows_cluster: bool = False
    """The node has or had data, or has met a node that knows of a cluster."""
    term: Term = 0
    leader_address: str = ""
    """The leader's address, which is empty if the node knows no leader."""
    has_initial_members: bool = False
    expected_size: int = 0
    can_pledge: bool = False
    """The node has seeds, has asked them, and has found no reason not to found a cluster."""
    proposal: int = 0
    """The random id of its own proposal to found a cluster; 0 if none is open."""
    pledged_to: NodeId = ""
    """The node whose proposal binds it, which may be itself; otherwise empty."""
    member_of: str = ""
    """The node's history id and last committed entry (`replog.node.joining.returning`).

    A request has it if the node has data and looks for its leader. A reply has it from cluster
    version 14 on.
    """
    has_stray_seeds: bool = False
    """The node has started with edited seeds that lead nowhere.

    This field is never set below cluster version 14.
    """

    @property
    def process(self) -> tuple[NodeId, int, str]:
        """The identity of a running node. An image of its disk has the same id and incarnation."""
        return self.node_id, self.incarnation, self.address

    def is_same_node(self, other: Profile) -> bool:
        return (self.node_id, self.incarnation) == (other.node_id, other.incarnation)

    def difference(self, other: Profile) -> str:
        """Why the two nodes do not belong in one cluster; empty if they do."""
        if self.settings != other.settings:
            name, theirs, ours = first_difference("settings", other.settings, self.settings)
        elif not are_alike(self.state_machine, other.state_machine):
            name, theirs, ours = "the state machine", other.state_machine, self.state_machine
        else:
            return ""
        return f"{name} is {theirs[:200]} on {other.node_id}, but {ours[:200]} on {self.node_id}"

    def encode(self) -> pb.NodeProfile:
        return pb.NodeProfile(**asdict(self))

    @classmethod
    def decode(cls, message: pb.NodeProfile) -> Profile:
        """Raises `MalformedMessage`."""
        try:
            check_name("cluster_id", message.cluster_id)
            check_name("node_id", message.node_id)
            check_address("address", message.address)
            if message.leader_address:
                check_address("leader_address", message.leader_address)
            if message.pledged_to:
                check_name("pledged_to", message.pledged_to)
        except ConfigError as error:
            raise MalformedMessage(str(error)) from None
        if not message.incarnation:
            raise MalformedMessage("incarnation: found 0, allowed: that of the data directory")
        return cls(**{each.name: getattr(message, each.name) for each in fields(cls)})


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """The result of one round of discovery. The mappings are by address."""

    seeds: tuple[str, ...] = ()
    """The resolved seed addresses. A name that does not resolve counts as one."""
    profiles: Mapping[str, Profile] = field(default_factory=dict)
    """The nodes with this `cluster_id` that have answered, at a seed address or at any other."""
    errors: Mapping[str, str] = field(default_factory=dict)
    """Why each of the other addresses has no profile."""
    refusals: Mapping[str, str] = field(default_factory=dict)
    """Addresses whose latest answer, in this round or an earlier one, was a refusal."""

    def at_seeds(self) -> dict[str, Profile]:
        """The processes that answer at a seed, under all addresses at which they were asked."""
        seeded = {self.profiles[address].process for address in self.seeds if address in self.profiles}
        return {address: found for address, found in self.profiles.items() if found.process in seeded}
