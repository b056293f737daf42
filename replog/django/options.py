"""Translates an entry of `DATABASES` for the driver."""

from __future__ import annotations

import re
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured

from replog.django import private_node

_FOR_DRIVER: Final = ("timeout", "statement_timeout", "tls", "cluster_id")
_FOR_BACKEND: Final = ("transaction_mode", "init_command")
_WITHOUT_EFFECT: Final = ("check_same_thread", "cached_statements", "uri", "isolation_level")
"""Settings that were written for SQLite may have these. Django itself sets the isolation level."""
_MODES: Final = ("IMMEDIATE", "DEFERRED", "EXCLUSIVE")


def connect_options(settings: dict[str, Any]) -> dict[str, Any]:
    """Return arguments of `dbapi.connect`. During tests, they name the test database's node."""
    if unknown := sorted(settings["OPTIONS"].keys() - {*_FOR_DRIVER, *_FOR_BACKEND, *_WITHOUT_EFFECT}):
        known = ", ".join(_FOR_DRIVER + _FOR_BACKEND)
        raise ImproperlyConfigured(f"unknown option {unknown[0]!r} in DATABASES; replog.django has {known}")
    options = {name: value for name, value in settings["OPTIONS"].items() if name in _FOR_DRIVER}
    for name in ("timeout", "statement_timeout"):
        if isinstance(text := options.get(name), str):
            try:
                options[name] = float(text)
            except ValueError:
                raise ImproperlyConfigured(f"{name} is {text!r} in DATABASES; it must be a number of seconds") from None
    if address := private_node.address_of(str(settings["NAME"])):
        return options | {"cluster": address, "tls": "", "cluster_id": ""}
    if not (hosts := settings["HOST"]):
        raise ImproperlyConfigured("HOST is missing in DATABASES; list the nodes, as in 'db1:7000,db2:7000,db3:7000'")
    hosts = [host.strip() for host in (hosts.split(",") if isinstance(hosts, str) else hosts)]
    if port := settings["PORT"]:
        hosts = [host if re.search(r":\d+$", host) else f"{host}:{port}" for host in hosts]
    return options | {"cluster": ",".join(hosts)}


def transaction_mode(settings: dict[str, Any]) -> str:
    """The default takes the write lock first, since Django never retries after a conflict."""
    mode = str(settings["OPTIONS"].get("transaction_mode") or "IMMEDIATE").upper()
    if mode not in _MODES:
        raise ImproperlyConfigured(f"transaction_mode is {mode!r} in DATABASES; it must be one of {', '.join(_MODES)}")
    return mode
