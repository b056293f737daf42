"""grpcio channels, for the commands that talk to etcd's API.

Keepalive detects a dead or frozen server within `KEEPALIVE_SECONDS` + `KEEPALIVE_TIMEOUT_SECONDS`.
Newer versions of gRPC take the timeout from `ping_timeout_ms`, whose default is a minute.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import grpc.aio

from replog.config import CertificateFiles
from replog.net.certificates import read_pem
from replog.security.identity import CERTIFIED_NAME

_aio: Any = grpc.aio
"""grpcio's asyncio API, untyped because its stubs are out of date."""
KEEPALIVE_SECONDS: Final = 2.0
KEEPALIVE_TIMEOUT_SECONDS: Final = 2.0
_WINDOW_BYTES: Final = 4 * 1024 * 1024
"""The HTTP/2 flow control window. With gRPC's default, large messages take nearly twice as long."""

Option = tuple[str, int | str]


EOF: Final[object] = _aio.EOF
"""Returned by `read` at the end of a stream."""


def open_channel(
    address: str, message_bytes_max: int, options: Sequence[Option] = (), *, tls: CertificateFiles | None = None
) -> Any:
    """Open a channel with its own connection to `address`.

    Raises `ConfigError` if a certificate file cannot be read.
    """
    chosen = [*channel_options(message_bytes_max), *options]
    if tls is None:
        return _aio.insecure_channel(address, options=chosen)
    credentials = grpc.ssl_channel_credentials(*map(read_pem, (tls.authority, tls.key, tls.certificate)))
    return _aio.secure_channel(
        address, credentials, options=[*chosen, ("grpc.ssl_target_name_override", CERTIFIED_NAME)]
    )


def channel_options(message_bytes_max: int) -> list[Option]:
    """Channel options. Subchannels are not shared, so each channel has its own backoff."""
    return [
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.max_send_message_length", message_bytes_max),
        ("grpc.max_receive_message_length", message_bytes_max),
        ("grpc.keepalive_time_ms", int(KEEPALIVE_SECONDS * 1000)),
        ("grpc.keepalive_timeout_ms", int(KEEPALIVE_TIMEOUT_SECONDS * 1000)),
        ("grpc.http2.ping_timeout_ms", int(KEEPALIVE_TIMEOUT_SECONDS * 1000)),
        ("grpc.keepalive_permit_without_calls", 0),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.lookahead_bytes", _WINDOW_BYTES),
        ("grpc.enable_http_proxy", 0),
        ("grpc.enable_retries", 0),
    ]
