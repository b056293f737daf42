"""etcd's Lease service."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from operator import attrgetter
from typing import Final

from replog.kv.commands import (
    TTL_SECONDS_MAX,
    Grant,
    Leased,
    Renew,
    Revoke,
    decode_answer,
    encode_command,
    new_lease_id,
)
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend, Handlers
from replog.kv.etcd.methods import CallContext, Encoded, next_message, parse
from replog.kv.leases import StoredLease
from replog.kv.steps import draining, merge_sort
from replog.net.streams import Refused, Stream
from replog.node.driver.waiters import error_of
from replog.rpc.etcd import api_pb2 as pb
from replog.service.leases.renewals import renewing

_RENEWALS_MAX: Final = 512
"""Pending renewals per stream at which reading pauses (backpressure)."""


class LeaseService(Handlers):
    async def grant(self, request: pb.LeaseGrantRequest, call: CallContext) -> pb.LeaseGrantResponse:
        self._api.guard.check_token(call)
        if request.TTL > TTL_SECONDS_MAX:
            raise Refused(*errors.TTL_TOO_LARGE)
        lease, ttl = request.ID or new_lease_id(), max(1, request.TTL)
        answer = await self._api.execute(Grant(lease, ttl), adds_data=True)
        return pb.LeaseGrantResponse(header=self._api.header(answer.revision), ID=lease, TTL=ttl)

    async def revoke(self, request: pb.LeaseRevokeRequest, call: CallContext) -> pb.LeaseRevokeResponse:
        self._api.guard.check_lease(call, request.ID)
        answer = await self._api.execute(Revoke(request.ID))
        return pb.LeaseRevokeResponse(header=self._api.header(answer.revision))

    async def keep_alive(self, stream: Stream, _call: CallContext) -> None:
        """Renew leases. A lost lease is not an error; it is reported with a TTL of 0.

        Renewals that arrive during one commit are batched into the next.
        """
        pending: asyncio.Queue[int | Exception | None] = asyncio.Queue(_RENEWALS_MAX)
        reading = asyncio.get_running_loop().create_task(_read_renewals(self._api, stream, pending))
        try:
            while True:
                batch = [await pending.get()]
                batch += [pending.get_nowait() for _ in range(pending.qsize())]
                if leases := [each for each in batch if isinstance(each, int)]:
                    await self._renew(stream, leases)
                if isinstance(last := batch[-1], Exception):
                    raise last
                if last is None:
                    return
        finally:
            reading.cancel()

    async def _renew(self, stream: Stream, leases: list[int]) -> None:
        api = self._api
        commands = [encode_command(Renew(lease)) for lease in leases]
        with renewing():
            results = await api.node.propose_many(commands, timeout=api.request_seconds_max)
        answers = []
        for result in results:
            if not isinstance(result, bytes):
                raise error_of(result)
            answers.append(decode_answer(result))
        await api.until_known(answers[-1].revision)
        for lease, answer in zip(leases, answers, strict=True):
            assert isinstance(answer.result, Leased)
            response = pb.LeaseKeepAliveResponse(header=api.header(answer.revision), ID=lease, TTL=answer.result.ttl)
            await stream.write(response.SerializeToString())

    async def time_to_live(
        self, request: pb.LeaseTimeToLiveRequest, call: CallContext
    ) -> pb.LeaseTimeToLiveResponse | Encoded:
        api = self._api
        await api.read()
        lease = api.store.leases.by_id.get(request.ID)
        if lease is None:
            return pb.LeaseTimeToLiveResponse(header=api.header(), ID=request.ID, TTL=-1)
        left_ms = max(0, lease.expires - api.now())
        response = pb.LeaseTimeToLiveResponse(
            header=api.header(), ID=lease.lease, TTL=left_ms // 1000, grantedTTL=lease.ttl
        )
        return await api.assemble(call, self._with_keys(response, [*lease.keys], call)) if request.keys else response

    def _with_keys(
        self, response: pb.LeaseTimeToLiveResponse, keys: list[bytes], call: CallContext
    ) -> Generator[pb.LeaseTimeToLiveResponse, None, None]:
        # A large deletion may not have left the lease's set yet.
        removals = [(each.keys, {*each.ahead}) for each in self._api.store.versions.removals]
        yield response
        for some in merge_sort(draining(keys), None):
            for removed, rewritten in removals:
                some[:] = [key for key in some if key in rewritten or key not in removed]
            self._api.guard.check_keys(call, some)
            yield pb.LeaseTimeToLiveResponse(keys=some)
        self._api.guard.check_keys(call, ())  # a lease without keys needs a valid user too

    async def leases(self, _request: pb.LeaseLeasesRequest, call: CallContext) -> Encoded:
        api = self._api
        await api.read()
        return await api.assemble(call, _listed(api.header(), [*api.store.leases.by_id.values()]))


def _listed(header: pb.ResponseHeader, leases: list[StoredLease]) -> Generator[pb.LeaseLeasesResponse, None, None]:
    yield pb.LeaseLeasesResponse(header=header)
    for some in merge_sort(draining(leases), attrgetter("expires")):
        yield pb.LeaseLeasesResponse(leases=[pb.LeaseStatus(ID=lease.lease) for lease in some])


async def _read_renewals(api: Backend, stream: Stream, pending: asyncio.Queue[int | Exception | None]) -> None:
    """Queue each lease ID in `pending`, followed by None or the error that ended the stream."""
    try:
        while (data := await next_message(stream, api.options)) is not None:
            await pending.put(parse(pb.LeaseKeepAliveRequest, data).ID)
    except Exception as error:  # noqa: BLE001 - raised after the earlier renewals are answered
        await pending.put(error)
    else:
        await pending.put(None)
