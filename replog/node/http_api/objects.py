"""The routes for replicated objects. Only a node that hosts objects loads this module.

GET  /v1/objects              the objects and their methods
POST /v1/objects/NAME/METHOD  call a command or a query
POST /v1/objects/NAME:dump    the state

A call goes through the same `Caller` as the node's own, so it is forwarded, and follows a rolling
deployment, in the same way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, cast, get_args

from replog.bridge.caller import Caller
from replog.bridge.requests import Requests
from replog.errors import CommandFailed, QueryFailed, ReplogError, Unavailable, UnknownCall
from replog.net.http1 import HttpRequest
from replog.node.group import Group
from replog.node.http_api.idempotency import numbers_for, propose_once
from replog.node.http_api.rules import HttpError, Route, converted, seconds_in, wrong_argument
from replog.node.services.session import Shared
from replog.objects.encoding.json_values import NotJson, canonical, parse, render, to_json
from replog.objects.json_calls import JsonMethod, describe_objects, lineage_of, state_of, untyped_result
from replog.objects.machine import BUGS, ObjectMachine
from replog.security.audit import describe_target
from replog.security.identity import ClientRole
from replog.text.escaping import readable
from replog.types import Consistency, Index, Numbers

_DUMP: Final = ":dump"
_STATUSES: Final[tuple[tuple[Any, int], ...]] = (
    (BUGS, 500),
    (LookupError, 404),
    (PermissionError, 403),
    (ValueError, 422),
)
"""For the exceptions of methods. Any other one is a conflict with the state, 409."""


class ObjectRoutes:
    def __init__(self, node: Requests, shared: Shared, machine: ObjectMachine) -> None:
        self._node = node
        self._shared = shared
        self._group = shared.group
        self._machine = machine
        self._dumping = asyncio.Lock()
        """A dump holds several copies of the state."""

    def __call__(self, request: HttpRequest, segments: list[str]) -> Route:
        match segments:
            case []:
                return Route(operation="list", role=ClientRole.READER, run=self._list, method="GET")
            case [name] if name.endswith(_DUMP):
                # It shows what no query may reveal, as a backup does.
                name = name.removesuffix(_DUMP)
                dump, target = partial(self._dump, name), describe_target([("object", name)])
                return Route(operation="dump", role=ClientRole.ADMIN, run=dump, target=target)
            case [name, method_name]:
                method = JsonMethod(lineage_of(self._machine, name), method_name)
                call = partial(self._call, request, method)
                if method.is_command:
                    return Route(operation="command", role=ClientRole.WRITER, run=call)
                return Route(operation="query", role=ClientRole.READER, run=call, parameters=("consistency", "max_age"))
        raise UnknownCall("no such path; use /v1/objects, /v1/objects/NAME/METHOD or /v1/objects/NAME:dump")

    async def _list(self, _parameters: Mapping[str, str], _seconds: float) -> bytes:
        return render({"objects": describe_objects(self._machine)})

    async def _dump(self, name: str, _parameters: Mapping[str, str], _seconds: float) -> bytes:
        lineage, group = lineage_of(self._machine, name), self._group
        async with self._dumping:
            group.gate.admit()
            await group.reads.confirm_state()
            if group.forwarded_reads.are_needed():
                raise Unavailable(f"the code of {group.config.node_id} is not in force yet; use another node")
            try:
                content = {"index": group.applied_index, "state": state_of(lineage)}
            except TypeError as error:
                raise HttpError(500, "TypeError", readable(error)) from None
            return await asyncio.to_thread(render, content)

    async def _call(
        self, request: HttpRequest, method: JsonMethod, parameters: Mapping[str, str], seconds: float
    ) -> bytes:
        consistency = cast("Consistency", parameters.get("consistency", "linearizable"))
        if consistency not in get_args(Consistency):
            raise wrong_argument("consistency", f"expected one of {', '.join(get_args(Consistency))}")
        max_age = seconds_in(parameters, "max_age")
        args, kwargs, numbers = await converted(len(request.body), partial(_read, request, method))
        sender = _Sender(self._node, self._group, numbers)
        caller = Caller(sender, timeout=seconds, consistency=consistency, max_age=max_age)
        if not method.is_command:
            if not self._group.forwarded_reads.are_needed():
                self._group.gate.admit()  # the client would rather try another node than wait
            await self._shared.query_time.wait()
        try:
            result = await (caller.call if method.is_command else caller.read)(method.bound, *args, **kwargs)
        except (CommandFailed, QueryFailed) as failure:
            if isinstance(failure, ValueError):  # pydantic's error has both classes
                raise _of_application(failure, omitted=("kind", "detail")) from None
            # This node's code lacks the exception's class.
            raise HttpError(409, failure.kind, failure.detail, source="application") from None
        except (HttpError, ReplogError):
            raise
        except Exception as error:  # noqa: BLE001 - a method may raise anything
            if sender.result is None:
                raise _of_application(error) from None
            result = untyped_result(sender.result)  # it has run, under code with another return type
        return await converted(len(sender.result or b""), partial(render, {"result": result}))


def _read(request: HttpRequest, method: JsonMethod) -> tuple[list[Any], dict[str, Any], Numbers | None]:
    """The arguments of the call, and its place in a session if it has a key. Raises `HttpError`."""
    try:
        given = parse(request.body) if request.body.strip() else {}
        args, kwargs = method.arguments(given)
        # The path and the JSON identify the call, because its encoding depends on the node's code.
        content = request.path.rstrip("/").encode() + canonical(given)
    except NotJson as error:
        raise wrong_argument(error.path.lstrip(".") or "body", error.problem) from None
    return args, kwargs, numbers_for(request, content) if method.is_command else None


def _of_application(error: Exception, omitted: tuple[str, ...] = ()) -> HttpError:
    status = next((status for kinds, status in _STATUSES if isinstance(error, kinds)), 409)
    attributes = {
        name: to_json(value) for name, value in vars(error).items() if not (name.startswith("_") or name in omitted)
    }
    return HttpError(status, type(error).__name__, readable(error), source="application", attributes=attributes)


class _Sender(Requests):
    """Sends one call through the node, under the `numbers` of its key if it has one."""

    def __init__(self, node: Requests, group: Group, numbers: Numbers | None) -> None:
        self.result: bytes | None = None
        """The encoded result, once the method has returned."""
        self._node = node
        self._group = group
        self._numbers = numbers
        self._objects_ready = node._objects_ready

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:  # noqa: ARG002 - see `HttpApi`
        if self._numbers is None:
            self.result = await self._node.propose(command)
        else:
            self.result = await propose_once(self._group, command, self._numbers)
        return self.result

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        self.result = await self._node.query(request, consistency, max_age, timeout)
        return self.result

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        return await self._node.query_with_index(request, timeout=timeout)

    async def _before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None:
        # The shorter timeout reports that nothing was sent, where the request's own could not tell.
        await self._node._before_objects(timeout and timeout / 2, reads=reads)

    def _makes_exact_calls(self) -> bool:
        return self._node._makes_exact_calls()

    def _in_older_words(self, call: bytes) -> bytes | None:
        return self._node._in_older_words(call)
