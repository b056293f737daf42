"""Nodes of format 1 spoke gRPC with each other. They are refused with the remedy."""

from __future__ import annotations

from typing import Final

from replog.net.streams import UNIMPLEMENTED, Refused, Stream

DELIVER: Final = "/replog.raft.v1.Raft/Deliver"


async def refuse(stream: Stream) -> None:  # noqa: ARG001 - nothing of it is read
    raise Refused(UNIMPLEMENTED, "nodes of data format 1 cannot talk to later ones: stop all nodes and upgrade replog")
