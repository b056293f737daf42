"""The handshake fields of releases before cluster version 5, which send no `Claim`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from replog.cluster_version import VERSION_2
from replog.replica.admission.table import A_MEMBER, NOT_RESTORED, ORIGIN
from replog.replica.claims import Attestation, Claim
from replog.rpc import raft_pb2 as pb
from replog.storage.process_runs import Run
from replog.types import EntryId, NodeId

KEYS_MAX: Final = 64
KNOWN_MAX: Final = 1024


def fields_of(own: Claim) -> dict[str, Any]:
    """The fields that `Hello` and `Accepted` share."""
    run, at = own.run, own.recorded_at
    return {
        "incarnation": own.incarnation,
        "epoch": own.epoch,
        "joining": own.is_blank,
        "promises": pb.Promises(run=run.number, run_keys=run.keys, term=own.term, last_index=own.promised_index),
        "roster": pb.Roster(term=at.term, index=at.index, known=own.known),
        "cluster_version_max": own.version_max,
    }


def attestation_of(own: Claim) -> pb.Testimony | None:
    """For a `Refused` whose field is the incarnation."""
    stated = own.testimony
    if stated is None:
        return None
    return pb.Testimony(
        incarnation=stated.incarnation,
        term=stated.term,
        next_index=stated.next_index,
        run=stated.run,
        members=stated.members,
    )


def claim_in(shown: pb.Hello | pb.Accepted, node: NodeId, origin: str) -> Claim:
    promises, roster = shown.promises, shown.roster
    return Claim(
        node=node,
        incarnation=shown.incarnation,
        run=Run(promises.run, tuple(promises.run_keys[:KEYS_MAX])),
        version_max=shown.cluster_version_max or VERSION_2,
        term=promises.term,
        is_blank=shown.joining,
        has_data=not shown.joining,
        epoch=shown.epoch,
        origin=origin,
        promised_index=promises.last_index,
        recorded_at=EntryId(roster.term, roster.index),
        known=tuple(roster.known[:KNOWN_MAX]),
    )


def claim_in_refusal(refused: pb.Refused, node: NodeId, own: Claim) -> Claim:
    """What a refusal reveals of its sender. Whatever it does not mention equals `own`."""
    field, expected = refused.field, refused.expected
    number = int(expected) if expected.isdecimal() and len(expected) < 20 and int(expected) < 2**63 else 0
    has_data = field in ("incarnation", "epoch", ORIGIN) or (field, expected) == ("source", A_MEMBER)
    claim = Claim(node=node, incarnation=refused.incarnation, has_data=has_data, epoch=own.epoch, origin=own.origin)
    if field == "epoch":
        return replace(claim, epoch=number)
    if field == ORIGIN:
        return replace(claim, origin="" if expected == NOT_RESTORED else expected[:200])
    if field != "incarnation":
        return claim
    stated = refused.testimony
    attestation = Attestation(
        incarnation=stated.incarnation,
        term=stated.term,
        next_index=stated.next_index,
        run=stated.run,
        members=tuple(stated.members),
    )
    return replace(claim, records=number, testimony=attestation if refused.HasField("testimony") else None)
