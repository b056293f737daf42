"""Redis's protocol (RESP2) for the store: strings, counters, expiry and pipelines."""

import re
from asyncio import Future
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from api import encode
from msgspec import json

from replog.errors import PermissionDenied, ReplogError
from replog.service import Connection, HasPort, Service, ServiceContext

MILLISECONDS = {"EX": 1000, "EXPIRE": 1000, "PX": 1, "PEXPIRE": 1}
REPLIES_MAX = 64  # the node counts the memory of replies only once they are joined
ARRAY = re.compile(rb"(?:\r\n)?\*([1-8])\r\n")  # redis-cli --pipe adds an empty line
STRING = re.compile(rb"\$(\d{1,9})\r\n")
Reply = bytes | tuple[Future[bytes], Callable[[Any], bytes]]  # ready, or a call and the format of its result


@dataclass(frozen=True)
class Settings:
    request_bytes_max: int = 8192


class RedisApi(Service, HasPort):
    default_port = 6379

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.settings = context.settings(Settings)

    async def serve(self, connection: Connection) -> None:
        received, bytes_max = bytearray(), self.settings.request_bytes_max
        while True:
            replies: list[Reply] = []
            try:
                while len(replies) < REPLIES_MAX and (words := take_request(received, bytes_max)):
                    replies.append(reply_to(connection, words))
            except ValueError as error:
                await connection.send(joined([*replies, error_reply(error)]))
                return
            if replies:
                await connection.send(joined(replies))
            else:
                received += await connection.read()


def take_request(received: bytearray, bytes_max: int) -> list[bytearray] | None:
    """Remove the first request and return its words, or return None if it is incomplete."""
    if not (array := ARRAY.match(received)):
        check_incomplete(received, 0)
        return None
    words, end = [], array.end()
    for _ in range(int(array[1])):
        if not (string := STRING.match(received, end)):
            check_incomplete(received, end)
            return None
        if (size := int(string[1])) > bytes_max:
            raise ValueError(f"expected a length of at most {bytes_max}")
        bytes_max, end = bytes_max - size, string.end() + size + 2
        words.append(received[end - size - 2 : end - 2])
    if end > len(received):
        return None
    if words[0].upper() == b"MULTI":  # the commands of a transaction must not run one by one
        raise ValueError("expected a command other than MULTI")
    del received[:end]
    return words


def check_incomplete(received: bytearray, start: int) -> None:
    if len(received) > start + 16 or b"\n" in received[start + 2 :]:
        raise ValueError("expected an array of 1 to 8 strings")


def reply_to(connection: Connection, words: list[bytearray]) -> Reply:
    if len(words) == 2 and words[0].upper() == b"ECHO":
        return bulk_reply(bytes(words[1]))
    try:
        name, *arguments = map(bytearray.decode, words)
        return begin(connection, name.upper(), arguments)
    except ValueError as error:
        return error_reply(error)


def begin(connection: Connection, name: str, arguments: list[str]) -> Reply:
    match name, *arguments:
        case "GET", key:
            return connection.query(encode("get", key)), value_reply
        case "SET", key, value:
            return connection.propose(encode("put", key, value, 0)), ok_reply
        case "SET", key, value, unit, ttl if unit.upper() in ("EX", "PX") and int(ttl) > 0:
            return connection.propose(encode("put", key, value, int(ttl) * MILLISECONDS[unit.upper()])), ok_reply
        case "DEL", key:
            return connection.propose(encode("delete", key)), found_reply
        case "EXPIRE" | "PEXPIRE", key, ttl:
            return connection.propose(encode("expire", key, int(ttl) * MILLISECONDS[name])), found_reply
        case ("INCR" | "DECR", key) | ("INCRBY" | "DECRBY", key, _):
            step = int(arguments[1]) if name.endswith("BY") else 1
            return connection.propose(encode("add", key, step if name.startswith("INCR") else -step)), number_reply
        case ["PING"]:
            return b"+PONG\r\n"
    raise ValueError(f"unknown command or arguments: {name}")


async def joined(replies: list[Reply]) -> bytes:
    parts = []
    for reply in replies:
        try:
            parts.append(reply if isinstance(reply, bytes) else reply[1](json.decode(await reply[0])))
        except ReplogError as error:
            parts.append(error_reply(error))
    return b"".join(parts)


def ok_reply(_result: Any) -> bytes:
    return b"+OK\r\n"


def found_reply(result: Any) -> bytes:
    return b":%d\r\n" % result["found"]


def number_reply(result: Any) -> bytes:
    return b":%d\r\n" % result["value"]


def value_reply(result: Any) -> bytes:
    return b"$-1\r\n" if result["value"] is None else bulk_reply(result["value"].encode())


def bulk_reply(data: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(data), data)


def error_reply(error: Exception) -> bytes:
    code = "NOPERM" if isinstance(error, PermissionDenied) else "ERR"
    return f"-{code} {' '.join(str(error).split())}\r\n".encode()
