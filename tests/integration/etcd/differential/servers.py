"""One client for both servers. It returns responses in a form that can be compared."""

from __future__ import annotations

import asyncio
import http.client
import json
from collections import defaultdict

import grpc.aio
from google.protobuf.json_format import MessageToDict

from replog.rpc.etcd import api_pb2 as pb

SECONDS_MAX = 30
OK = 0


def fields_of(message):
    return MessageToDict(message, preserving_proto_field_name=True)


class Server:
    def __init__(self, address, channel, methods):
        self.address, self.channel, self.methods = address, channel, methods
        self.tokens = {"forger": "forged.1"}

    def _metadata(self, user):
        return (("token", self.tokens[user]),) if user in self.tokens else ()

    async def call(self, path, request, user, *, as_json=False):
        """The status code, and the fields of the response or the text of the error."""
        method = self.methods[path]
        if as_json:
            return await self.post(method.page, json.dumps(fields_of(request)), user)
        response = getattr(pb, request.DESCRIPTOR.name.replace("Request", "Response"), pb.AuthResponse)
        call = self.channel.unary_unary(f"/{method.package}.{path}")
        try:
            data = await call(
                request.SerializeToString(), metadata=self._metadata(user), timeout=SECONDS_MAX, wait_for_ready=True
            )
        except grpc.aio.AioRpcError as error:
            return error.code().value[0], error.details()
        return OK, fields_of(response.FromString(data))

    async def post(self, page, body, user):
        status, answer = await asyncio.to_thread(self._post, page, body, user)
        if isinstance(answer.get("error"), dict):  # within a stream
            answer = {"code": answer["error"].get("grpc_code"), **answer["error"]}
        if "code" in answer:
            return answer["code"], answer["message"]
        assert status == 200
        return OK, answer.get("result", answer)

    def _post(self, page, body, user):
        connection = http.client.HTTPConnection(self.address, timeout=SECONDS_MAX)
        try:
            headers = {"Authorization": self.tokens[user]} if user in self.tokens else {}
            connection.request("POST", f"/v3/{page}", body.encode(), headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        finally:
            connection.close()

    async def observe(self, request):
        observe = self.channel.unary_stream("/v3electionpb.Election/Observe")
        call = observe(request.SerializeToString(), metadata=self._metadata("root"), timeout=SECONDS_MAX)
        try:
            return OK, fields_of(pb.LeaderResponse.FromString(await call.read()))
        finally:
            call.cancel()

    def watch(self, user):
        call = self.channel.stream_stream("/etcdserverpb.Watch/Watch")
        return Watches(call(metadata=self._metadata(user), timeout=4 * SECONDS_MAX))


class Watches:
    """One stream. How events are batched depends on timing, so each watch gets a flat history."""

    def __init__(self, call):
        self.call = call
        self.histories = defaultdict(list)
        self.starts = []
        """The start revisions that were requested."""

    async def send(self, **request):
        await self.call.write(pb.WatchRequest(**request).SerializeToString())

    async def _read(self):
        response = pb.WatchResponse.FromString(await self.call.read())
        history = self.histories[response.watch_id]
        history += map(fields_of, response.events) if response.events else [fields_of(response)]
        return response

    async def create(self, request):
        self.starts.append(request.start_revision)
        await self.send(create_request=request)
        while not (response := await self._read()).created:
            pass
        return response

    async def replay(self, key, revision):
        """Wait until a new watch has the write of `key` at `revision`, if it may watch that key."""
        created = await self.create(pb.WatchCreateRequest(key=key, start_revision=revision))
        while not created.canceled and not any("kv" in each for each in self.histories[created.watch_id]):
            await self._read()
