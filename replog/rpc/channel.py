"""Settings of gRPC's client, which operators' calls use.

Keepalive finds out that the other end is gone (a cable, a paused machine), also when nothing is
sent. It takes `KEEPALIVE_SECONDS` + `KEEPALIVE_TIMEOUT_SECONDS`. Newer versions of gRPC use
`ping_timeout_ms`. Its default is a minute, and a client would stay with a frozen leader for so
long.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import grpc.aio

from replog.config import CertificateFiles
from replog.net.certificates import read_pem
from replog.security.identity import CERTIFIED_NAME

_aio: Any = grpc.aio
"""gRPC's asyncio API without its type stubs, which lag behind it; what is taken from it is typed
here.
"""
KEEPALIVE_SECONDS: Final = 2.0
KEEPALIVE_TIMEOUT_SECONDS: Final = 2.0
_WINDOW_BYTES: Final = 4 * 1024 * 1024
"""Of HTTP/2's flow control. Large envelopes take nearly twice as long with gRPC's own choice."""

Option = tuple[str, int | str]


EOF: Final[object] = _aio.EOF
"""What `read` of a stream returns at its end."""


def open_channel(
    address: str, message_bytes_max: int, options: Sequence[Option] = (), *, tls: CertificateFiles | None = None
) -> Any:
    """A channel of its own connection to `address`; its calls take and give bytes.

    Raises `ConfigError` when a certificate's file cannot be read.
    """
    chosen = [*channel_options(message_bytes_max), *options]
    if tls is None:
        return _aio.insecure_channel(address, options=chosen)
    credentials = grpc.ssl_channel_credentials(*map(read_pem, (tls.authority, tls.key, tls.certificate)))
    return _aio.secure_channel(
        address, credentials, options=[*chosen, ("grpc.ssl_target_name_override", CERTIFIED_NAME)]
    )


def channel_options(message_bytes_max: int) -> list[Option]:
    """For a client's channel.

    Each channel has its own connection, name resolution and back-off (no shared subchannels).
    """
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
