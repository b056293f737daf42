"""The store's service: its HTTP routes, the roles of its commands, and its warning."""

from collections.abc import AsyncGenerator, Callable
from typing import Any

from msgspec import json

from replog.service import ClientRole, HttpError, Request, Route, Service, ServiceContext


class StoreApi(Service):
    def __init__(self, context: ServiceContext, keys_left: Callable[[], int]) -> None:
        super().__init__(context)
        self.keys_left = keys_left

    def routes(self) -> dict[str, Callable[[Request], Route | None]]:
        return {"store": route}

    def command_role(self, command: bytes) -> ClientRole:
        is_for_writers = json.decode(command)[0] in ("put", "add", "expire", "delete")
        return ClientRole.WRITER if is_for_writers else ClientRole.ADMIN

    def describe_command(self, command: bytes) -> tuple[str, str]:
        name, *arguments = json.decode(command)
        return name, json.encode(arguments).decode()

    def conditions(self) -> dict[str, str]:
        advice = "the store refuses new keys; delete some, or raise its limit"
        return {"store_full": advice if self.keys_left() <= 0 else ""}


def route(request: Request) -> Route | None:
    reader, writer, admin = ClientRole.READER, ClientRole.WRITER, ClientRole.ADMIN
    match request.method, request.segments:
        case "PUT", ["keys", _]:
            return Route(operation="put", role=writer, run=put, methods=("PUT",), parameters=("ttl",))
        case "DELETE", ["keys", _]:
            return Route(operation="delete", role=writer, run=delete, methods=("DELETE",))
        case "GET", ["keys", _]:
            return Route(operation="get", role=reader, run=get, methods=("GET",))
        case _, ["watch"]:
            return Route(operation="watch", role=reader, run=watch, methods=("GET",), parameters=("after",))
        case _, ["limit"]:
            return Route(operation="limit", role=admin, run=limit, parameters=("keys",))
    return None


async def put(request: Request) -> bytes:
    ttl_ms = 1000 * number("ttl", request.parameters.get("ttl", "0"))
    try:
        value = request.body.decode()
    except UnicodeDecodeError:
        raise HttpError(400, "WrongArgument", "the value must be UTF-8") from None
    return await request.propose(encode("put", request.segments[1], value, ttl_ms))


async def delete(request: Request) -> bytes:
    return await request.propose(encode("delete", request.segments[1]))


async def get(request: Request) -> bytes:
    return await request.query(encode("get", request.segments[1]))


async def limit(request: Request) -> bytes:
    return await request.propose(encode("limit", number("keys", request.parameters.get("keys", ""))))


async def watch(request: Request) -> AsyncGenerator[bytes, None]:
    after = number("after", request.headers.get("last-event-id") or request.parameters.get("after", ""))
    first = changes_in(await request.query(encode("changes", after)))  # an error here has its own status
    return events(request, after, first)


async def events(request: Request, after: int, changes: list[Any]) -> AsyncGenerator[bytes, None]:
    while True:
        for change in changes:
            after = change["revision"]
            yield b"id: %d\ndata: %b\n\n" % (after, json.encode(change))
        if not changes:
            yield b":\n"  # a keepalive
        changes = changes_in(await request.long_poll(encode("changes", after)))


def changes_in(response: bytes) -> list[Any]:
    if (changes := json.decode(response)) is None:
        raise HttpError(410, "HistoryLost", "read the keys again, and watch after that revision")
    return list(changes)


def encode(*parts: object) -> bytes:
    return json.encode(parts)


def number(name: str, text: str) -> int:
    if not (text.isdecimal() and len(text) < 20):
        raise HttpError(400, "WrongArgument", f"{name}: expected a whole number")
    return int(text)
