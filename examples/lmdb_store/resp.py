"""Redis's protocol (RESP2) for the store: strings, counters, expiry and pipelines."""

import json
from dataclasses import dataclass
from typing import Any

from api import encode

from replog.errors import PermissionDenied, ReplogError
from replog.service import Connection, HasPort, Service, ServiceContext

MILLISECONDS = {"EX": 1000, "EXPIRE": 1000, "PX": 1, "PEXPIRE": 1}


@dataclass(frozen=True)
class Settings:
    request_bytes_max: int = 8192


class RedisApi(Service, HasPort):
    default_port = 6379

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.settings = context.settings(Settings)

    async def serve(self, connection: Connection) -> None:
        try:
            while True:
                name, *arguments = await read_request(connection, self.settings.request_bytes_max)
                await connection.send(reply_to(connection, name, arguments))
        except ValueError as error:
            await connection.send(error_reply("ERR", error))


async def read_request(connection: Connection, bytes_max: int) -> list[bytes]:
    words = []
    for _ in range(await read_length(connection, b"*", 8)):
        words.append(await connection.read(await read_length(connection, b"$", bytes_max)))
        bytes_max -= len(words[-1])
        await connection.read(2)
    if not words or words[0].upper() == b"MULTI":  # the commands of a transaction must not run one by one
        raise ValueError("expected a command other than MULTI")
    return words


async def read_length(connection: Connection, mark: bytes, limit: int) -> int:
    line = await connection.read_until(b"\r\n") or await connection.read_until(b"\r\n")  # --pipe adds an empty one
    if not (line[:1] == mark and line[1:].isdigit() and int(line[1:]) <= limit):
        raise ValueError(f"expected {mark.decode()} and a length of at most {limit}")
    return int(line[1:])


async def reply_to(connection: Connection, name: bytes, arguments: list[bytes]) -> bytes:
    if name.upper() == b"ECHO" and len(arguments) == 1:
        return bulk_reply(arguments[0])
    try:
        return await execute(connection, name.decode().upper(), [each.decode() for each in arguments])
    except (ReplogError, ValueError) as error:
        return error_reply("NOPERM" if isinstance(error, PermissionDenied) else "ERR", error)


async def execute(connection: Connection, name: str, arguments: list[str]) -> bytes:
    async def propose(*command: object) -> Any:
        return json.loads(await connection.propose(encode(*command)))

    match name, *arguments:
        case ["PING"]:
            return b"+PONG\r\n"
        case "GET", key:
            value = json.loads(await connection.query(encode("get", key)))["value"]
            return b"$-1\r\n" if value is None else bulk_reply(value.encode())
        case "SET", key, value:
            await propose("put", key, value, 0)
            return b"+OK\r\n"
        case "SET", key, value, unit, ttl if unit.upper() in ("EX", "PX") and int(ttl) > 0:
            await propose("put", key, value, int(ttl) * MILLISECONDS[unit.upper()])
            return b"+OK\r\n"
        case "DEL", key:
            return b":%d\r\n" % (await propose("delete", key))["found"]
        case "EXPIRE" | "PEXPIRE", key, ttl:
            return b":%d\r\n" % (await propose("expire", key, int(ttl) * MILLISECONDS[name]))["found"]
        case ("INCR" | "DECR", key) | ("INCRBY" | "DECRBY", key, _):
            step = int(arguments[1]) if name.endswith("BY") else 1
            return b":%d\r\n" % (await propose("add", key, step if name.startswith("INCR") else -step))["value"]
    raise ValueError(f"unknown command or arguments: {name}")


def bulk_reply(data: bytes) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(data), data)


def error_reply(code: str, error: Exception) -> bytes:
    return f"-{code} {' '.join(str(error).split())}\r\n".encode()
