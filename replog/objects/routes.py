"""The routes for replicated objects.

GET  /v1/objects              the objects and their methods
POST /v1/objects/NAME/METHOD  call a command or a query
POST /v1/objects/NAME:dump    the state

A call goes through the same `Caller` as the node's own, so it is forwarded, and follows a rolling
deployment, in the same way.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final, cast

from replog.errors import CommandFailed, QueryFailed, ReplogError, Unavailable, UnknownCall
from replog.objects.caller import CONSISTENCIES, Caller
from replog.objects.encoding.json_values import NotJson, canonical, parse, render, to_json
from replog.objects.evolution.versions import VERSIONS_QUERY
from replog.objects.execution.commands import BUGS
from replog.objects.json_calls import JsonMethod, describe_objects, lineage_of, state_of, untyped_result
from replog.objects.served import ServedObjects
from replog.security.audit import describe_target
from replog.service import ClientRole, HttpError, Request, Route
from replog.service.built_in import BuiltInContext
from replog.service.http import converted, seconds_in, wrong_argument
from replog.service.requests import Requests
from replog.text.escaping import readable
from replog.types import Consistency, Index

_DUMP: Final = ":dump"
_STATUSES: Final[tuple[tuple[Any, int], ...]] = (
    (BUGS, 500),
    (LookupError, 404),
    (PermissionError, 403),
    (ValueError, 422),
)
"""For the exceptions of methods. Any other one is a conflict with the state, 409."""


class ObjectRoutes:
    def __init__(self, context: BuiltInContext, machine: ServedObjects) -> None:
        self._context = context
        self._machine = machine
        self._dumping = asyncio.Lock()
        """A dump holds several copies of the state."""
        self._calls: dict[tuple[str, str], Route] = {}
        """The routes that have been used, by object and method. They depend only on the code."""

    def __call__(self, request: Request) -> Route:
        match request.segments:
            case []:
                return Route(
                    operation="list", role=ClientRole.READER, run=self._list, methods=("GET",), reveals_state=False
                )
            case [name] if name.endswith(_DUMP):
                # It shows what no query may reveal, as a backup does.
                name = name.removesuffix(_DUMP)
                dump, target = partial(self._dump, name), describe_target([("object", name)])
                return Route(operation="dump", role=ClientRole.ADMIN, run=dump, target=target)
            case [name, method_name]:
                if (route := self._calls.get((name, method_name))) is None:
                    route = self._calls[name, method_name] = self._route_of(name, method_name)
                return route
        raise UnknownCall("no such path; use /v1/objects, /v1/objects/NAME/METHOD or /v1/objects/NAME:dump")

    def _route_of(self, name: str, method_name: str) -> Route:
        method = JsonMethod(lineage_of(self._machine, name), method_name)
        call = partial(self._call, method)
        if method.is_command:
            return Route(operation="command", role=ClientRole.WRITER, run=call)
        options = ("consistency", "max_age")
        return Route(operation="query", role=ClientRole.READER, run=call, parameters=options, overridable=options)

    async def _list(self, _request: Request) -> bytes:
        return render({"objects": describe_objects(self._machine)})

    async def _dump(self, name: str, request: Request) -> bytes:
        lineage = lineage_of(self._machine, name)
        async with self._dumping:
            index = await until_current(self._context, request)
            try:
                content = {"index": index, "state": state_of(lineage)}
            except TypeError as error:
                raise HttpError(500, "TypeError", readable(error)) from None
            return await asyncio.to_thread(render, content)

    async def _call(self, method: JsonMethod, request: Request) -> bytes:
        parameters = request.parameters
        consistency = cast("Consistency", parameters.get("consistency", "linearizable"))
        if consistency not in CONSISTENCIES:
            raise wrong_argument("consistency", f"expected one of {', '.join(CONSISTENCIES)}")
        max_age = seconds_in(parameters, "max_age")
        args, kwargs, content = await converted(len(request.body), partial(_read, request, method))
        sender = _Sender(self._context.requests, request, content)
        caller = Caller(sender, timeout=request.timeout, consistency=consistency, max_age=max_age)
        try:
            result = await (caller.call if method.is_command else caller.read)(method.bound, *args, **kwargs)
        except (CommandFailed, QueryFailed) as failure:
            # This node's code lacks the exception's class.
            raise HttpError(409, failure.kind, failure.detail, source="application") from None
        except (HttpError, ReplogError):
            raise
        except Exception as error:  # noqa: BLE001 - a method may raise anything
            if sender.result is None:
                raise _of_application(error) from None
            result = untyped_result(sender.result)  # it has run, under code with another return type
        return await converted(len(sender.result or b""), partial(render, {"result": result}))


async def until_current(context: BuiltInContext, request: Request) -> Index:
    """Wait until a direct read of the state is linearizable, and return its index."""
    context.gate.admit()
    index = await context.read_barrier(timeout=0.9 * request.timeout)  # fail as a read
    if context.forwards_reads:
        raise Unavailable(f"the code of {context.node_id} is not in force yet; use another node")
    return index


def _read(request: Request, method: JsonMethod) -> tuple[list[Any], dict[str, Any], bytes]:
    """The arguments of the call, and its canonical form if it has a key. Raises `HttpError`."""
    try:
        given = parse(request.body) if request.body.strip() else {}
        args, kwargs = method.arguments(given)
        # The path and the JSON identify the call, because its encoding depends on the node's code.
        has_key = method.is_command and "idempotency-key" in request.headers
        content = request.path.rstrip("/").encode() + canonical(given) if has_key else b""
    except NotJson as error:
        raise wrong_argument(error.path.lstrip(".") or "body", error.problem) from None
    return args, kwargs, content


def _of_application(error: Exception) -> HttpError:
    status = next((status for kinds, status in _STATUSES if isinstance(error, kinds)), 409)
    attributes = {name: to_json(value) for name, value in vars(error).items() if not name.startswith("_")}
    return HttpError(status, type(error).__name__, readable(error), source="application", attributes=attributes)


class _Sender(Requests):
    """Sends one call through its `Request`, in the encoding that the node would use."""

    def __init__(self, node: Requests, request: Request, content: bytes) -> None:
        self.result: bytes | None = None
        """The encoded result, once the method has returned."""
        self._node = node
        self._request = request
        self._content = content
        self._replog_objects_ready = node._replog_objects_ready
        self._replog_known_results = node._replog_known_results

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:  # noqa: ARG002 - see `HttpApi`
        self.result = await self._request.propose(command, content=self._content)
        return self.result

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        if request == VERSIONS_QUERY:  # the caller asks this in order to decode `result`
            return await self._node.query(request, consistency, max_age, timeout)
        self.result = await self._request.query(request, consistency, max_age, timeout)
        return self.result

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        return await self._node.query_with_index(request, timeout=timeout)

    async def _replog_before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None:
        # The shorter timeout reports that nothing was sent, where the request's own could not tell.
        await self._node._replog_before_objects(timeout and timeout / 2, reads=reads)

    def _replog_in_older_words(self, call: bytes) -> bytes | None:
        return self._node._replog_in_older_words(call)
