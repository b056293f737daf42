"""A `Handshake` without a replica, for tests that run a transport by itself."""

from collections.abc import Callable
from dataclasses import dataclass

from replog.cluster_version import NEWEST_VERSION
from replog.errors import PeerRefused
from replog.replica.admission.table import A_MEMBER, FieldMismatch
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import OLDEST_VERSION, PROTOCOL_VERSION
from replog.transport.fields import ENTRIES_AHEAD_MAX, TERMS_AHEAD_MAX
from replog.transport.handshake import check_hello, describe, encode_refusal, settings_conflict


@dataclass(kw_only=True)
class FakeHandshake:
    """Accepts a peer that has the same settings and epoch, and the expected incarnation."""

    node_id: str
    cluster_id: str
    fingerprint: str
    incarnation: int = 1
    epoch: int = 0
    address: str = ""
    generation: int = 0
    expected_incarnation: Callable[[str], int | None] = lambda _node: 0

    def hello(self, target):
        return pb.Hello(
            version=PROTOCOL_VERSION,
            oldest_version=OLDEST_VERSION,
            cluster_id=self.cluster_id,
            fingerprint=self.fingerprint,
            source=self.node_id,
            target=target,
            address=self.address,
            **self._identity(),
        )

    def accepted(self, source=""):
        return pb.Accepted(version=PROTOCOL_VERSION, node=self.node_id, **self._identity())

    def validate_hello(self, hello, certified=None):
        mismatch = (
            check_hello(hello, certified, self.cluster_id)
            or _compare("target", hello.target, self.node_id)
            or (hello.source == self.node_id and FieldMismatch("source", hello.source, "another id"))
            or settings_conflict(hello.fingerprint, self.fingerprint, may_differ=False)
            or self._check_peer(hello.source, hello)
        )
        return mismatch and encode_refusal(mismatch, self.incarnation)

    def validate_accepted(self, accepted, target):
        if mismatch := _compare("node", accepted.node, target) or self._check_peer(target, accepted):
            raise PeerRefused(f"refused {target}: {describe(encode_refusal(mismatch, 0))}")

    def refused_by(self, node, refused):
        pass

    def on_disconnected(self, node):
        pass

    def reach(self):
        return TERMS_AHEAD_MAX, ENTRIES_AHEAD_MAX

    def _identity(self):
        return {"incarnation": self.incarnation, "epoch": self.epoch, "cluster_version_max": NEWEST_VERSION}

    def _check_peer(self, node, shown):
        if (expected := self.expected_incarnation(node)) is None:
            return FieldMismatch("source", node, A_MEMBER)
        mismatch = _compare("incarnation", shown.incarnation, expected or shown.incarnation)
        return mismatch or _compare("epoch", shown.epoch, self.epoch)


def _compare(field, found, expected):
    return FieldMismatch(field, found, expected) if found != expected else None
