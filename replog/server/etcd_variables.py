"""Warnings about etcd's environment variables, which have no effect on a node."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

SETTINGS: Final = {
    "NAME": "node_id",
    "DATA_DIR|WAL_DIR": "data_dir",
    "LISTEN_(CLIENT|CLIENT_HTTP|METRICS)_URLS": "bind_address",
    "LISTEN_PEER_URLS": "peer_bind_address",
    "ADVERTISE_CLIENT_URLS|INITIAL_ADVERTISE_PEER_URLS": "advertise_address",
    "INITIAL_CLUSTER": "initial_members",
    "INITIAL_CLUSTER_TOKEN": "cluster_id",
    "INITIAL_CLUSTER_STATE|DISCOVERY.*": "join",
    "(PEER_)?CERT_FILE": "tls_certificate",
    "(PEER_)?KEY_FILE": "tls_key",
    "(PEER_)?TRUSTED_CA_FILE": "tls_ca",
    "(PEER_)?(CLIENT_CERT_AUTH|AUTO_TLS)": "certificates",
    "HEARTBEAT_INTERVAL": "heartbeat_ticks",
    "ELECTION_TIMEOUT": "election_timeout_ticks_min",
    "SNAPSHOT_COUNT": "snapshot_entries",
    "SNAPSHOT_CATCHUP_ENTRIES": "trailing_entries",
    "MAX_SNAPSHOTS": "snapshots_retained",
    "QUOTA_BACKEND_BYTES": "quota_bytes",
    "MAX_REQUEST_BYTES": "request_bytes_max",
    "MAX_TXN_OPS": "operations_max",
    "WATCH_PROGRESS_NOTIFY_INTERVAL": "progress_seconds",
    "AUTH_TOKEN_TTL": "token_seconds",
    "LOG_LEVEL|DEBUG": "log_level",
    "LOG_FORMAT": "log_format",
    "METRICS": "etcd_metrics",
    "ENABLE_DISTRIBUTED_TRACING|DISTRIBUTED_TRACING_ADDRESS": "otlp_endpoint",
}
"""The nearest setting, by the pattern of a variable without its prefix."""
_ADVICE: Final = {
    **{pattern: f"replog's setting is {name} (REPLOG_{name.upper()})" for pattern, name in SETTINGS.items()},
    "CONFIG_FILE": "pass a TOML file with --config",
    "FORCE_NEW_CLUSTER": "use `replog recover DATA_DIR`",
    "AUTO_COMPACTION_.*": 'see "Compaction and history retention" in docs/key-value.md',
}
_OF_SERVICE: Final = re.compile(r"_SERVICE_HOST$|_PORT(_|$)")
"""Kubernetes sets these for each Service whose name begins with etcd."""


def etcd_warnings(variables: Iterable[str]) -> Iterator[str]:
    """One for each `ETCD_*` variable. Values are left out, because they may be secrets."""
    for variable in sorted(variables):
        if variable.startswith("ETCD_") and not _OF_SERVICE.search(variable):
            name = variable.removeprefix("ETCD_").removeprefix("EXPERIMENTAL_")
            advice = (text for pattern, text in _ADVICE.items() if re.fullmatch(pattern, name))
            yield f"ignoring etcd's environment variable {variable}: {next(advice, 'replog has no such setting')}"
