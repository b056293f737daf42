"""Sends a command's request to the HTTP routes of a cluster with replicated objects."""

from __future__ import annotations

import asyncio
import json
from http import HTTPStatus
from itertools import cycle
from typing import Any, Final

from replog.cli.exit_codes import NegativeAnswer
from replog.cli.options import Request
from replog.errors import CallerError, OutcomeUnknown, PeerRefused, Unavailable
from replog.net.certificates import Certificates
from replog.net.dial import CertificateRejected, ConnectFailed, NoResponse, fetch, needs_certificate
from replog.server.services import OBJECTS

_RETRIED: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_OF_USAGE: Final = (400, 403, 404, 413, 422)
_PAUSE_SECONDS: Final = 0.1


def ask(
    request: Request, method: str, path: str, body: bytes = b"", key: str = "", *, parameters: str = ""
) -> dict[str, Any]:
    """Try the nodes in turn until one serves the request. `key` makes that safe for a command."""
    where = request.find(OBJECTS)
    certificates = Certificates(where.tls, listens=False) if where.tls else None
    headers = [("content-type", "application/json"), *([("idempotency-key", key)] if key else [])]

    async def until_served() -> dict[str, Any]:
        clock = asyncio.get_running_loop().time
        ends, reason, may_have_run = clock() + request.timeout, "", False
        addresses = cycle(where.addresses)
        while (left := ends - clock()) > _PAUSE_SECONDS / 2:
            address, seconds = next(addresses), min(left, request.timeout / min(len(where.addresses), 3))
            target = f"{path}?timeout={min(0.9 * seconds, 3600):.3f}&{parameters}".removesuffix("&")
            try:
                status, data = await fetch(address, certificates, method, target, headers, body, seconds)
            except CertificateRejected as error:
                raise PeerRefused(str(error)) from None
            except ConnectFailed as error:
                reason, may_have_run = str(error), may_have_run or isinstance(error, NoResponse)
            else:
                if status == HTTPStatus.FORBIDDEN and certificates is None:
                    raise PeerRefused(f"{address}: {needs_certificate(data.decode(errors='replace'))}")
                content = _content(address, path.split("/")[2], status, data)
                if status == HTTPStatus.OK:
                    return content
                if status not in _RETRIED:
                    raise _error(status, content["error"])
                reason = f"{address}: {content['error']['message']}"
                may_have_run |= status == HTTPStatus.GATEWAY_TIMEOUT
            await asyncio.sleep(_PAUSE_SECONDS)
        if may_have_run and key:
            raise OutcomeUnknown(f"{reason}. To retry safely, repeat the call with --idempotency-key {key}")
        raise Unavailable(f"no node has served the request within {request.timeout:g} s; {reason}")

    return asyncio.run(until_served())


def _content(address: str, resource: str, status: int, data: bytes) -> dict[str, Any]:
    try:
        content = json.loads(data)
    except ValueError:
        content = None
    if isinstance(content, dict) and (status == HTTPStatus.OK or isinstance(content.get("error"), dict)):
        return content
    message = " ".join(data[:300].decode(errors="replace").split())
    if status in (HTTPStatus.OK, HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED):
        raise CallerError(f"{address} serves no {resource}: it runs another state machine, or an earlier release")
    return {"error": {"message": message}}


def _error(status: int, error: dict[str, Any]) -> Exception:
    if error.get("source") == "application":
        return NegativeAnswer(f"{error['type']}: {error['message']}")
    return (CallerError if status in _OF_USAGE else NegativeAnswer)(error["message"])
