"""Deprecated settings: arguments of `NodeConfig`, keys of a config file and their variables."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from replog.deprecated.aliases import add_property, current_names, declare_keywords, warn

_Class = TypeVar("_Class", bound=type[Any])
_Check = Callable[[str, object], None]


class _Config(Protocol):
    @property
    def _deprecated(self) -> tuple[tuple[str, object], ...]: ...


class _Setting(NamedTuple):
    default: object
    advice: str
    renamed_to: str = ""


_SETTINGS: Final = {
    "direct_port": _Setting(0, "it has no effect; peers use bind_address, or peer_bind_address for a separate port"),
    "http_address": _Setting("", "use bind_address, which also serves /metrics, /livez and /readyz"),
    "log_tail_entries": _Setting(100_000, "use trailing_entries", "trailing_entries"),
    "quickest_majority_after": _Setting(6, "use thrifty_after_requests", "thrifty_after_requests"),
    "snapshot_from_follower": _Setting(
        True, "it has no effect; the leader sends snapshots, and snapshot_bytes_per_second limits that load"
    ),
    "tls_authority": _Setting("", "use tls_ca", "tls_ca"),
}
KINDS: Final[dict[str, type]] = {name: type(setting.default) for name, setting in _SETTINGS.items()}
APPS: Final = {"counter": "replog.compat.counter:CommandCounter"}
"""Former values of `app`."""
_APP_ADVICE: Final = 'name a state machine as app = "module:Class"'


def of_node_config(check: _Check) -> Callable[[_Class], _Class]:
    """Class decorator: accept the deprecated settings as arguments and attributes."""

    def decorate(cls: _Class) -> _Class:
        cls.__init__ = _accepting_settings(cls.__init__, check)
        for name, setting in _SETTINGS.items():
            add_property(cls, name, setting.advice, functools.partial(value, name))
        add_property(cls, "advertised", "use advertise_address or bind_address", _advertised)
        cls.__dir__ = current_names  # type: ignore[assignment]
        return cls

    return decorate


def _advertised(config: Any) -> object:
    return config.advertise_address or config.bind_address


def _accepting_settings(init: Callable[..., None], check: _Check) -> Callable[..., None]:
    @functools.wraps(init)
    def accepting(self: _Config, /, *args: Any, **kwargs: Any) -> None:
        given = {name: kwargs.pop(name) for name in _SETTINGS if name in kwargs}
        for name, found in given.items():
            check(name, found)
            warn(f"NodeConfig({name}=)", _SETTINGS[name].advice)
            if _SETTINGS[name].renamed_to:
                # The old name wins, since `dataclasses.replace` always passes the new one too.
                kwargs[_SETTINGS[name].renamed_to] = found
        kwargs["_deprecated"] = tuple((dict(kwargs.get("_deprecated", ())) | given).items())
        init(self, *args, **kwargs)

    declare_keywords(accepting, {name: setting.default for name, setting in _SETTINGS.items()})
    return accepting


def value(name: str, config: _Config) -> Any:
    """The value of a deprecated setting, without a warning."""
    setting = _SETTINGS[name]
    if setting.renamed_to:
        return getattr(config, setting.renamed_to)
    return dict(config._deprecated).get(name, setting.default)


def resolve_renamed(values: dict[str, Any], environment: Mapping[str, str]) -> None:
    """Decide between both names of a setting: a variable wins over the file, then the new name."""
    for old, (_, _, new) in _SETTINGS.items():
        is_overridden = f"REPLOG_{old.upper()}" in environment and f"REPLOG_{new.upper()}" not in environment
        if old in values and new in values and not is_overridden:
            values[old] = values[new]


def with_former_keys(sections: Mapping[str, dict[str, object]]) -> dict[str, dict[str, object]]:
    """The effective settings for JSON output, with each renamed one under both of its names."""
    node = sections["node"]
    return {**sections, "node": node | {old: node[new] for old, (_, _, new) in _SETTINGS.items() if new}}


def current_app(app: str) -> str:
    if app in APPS:
        warn(f'app = "{app}"', _APP_ADVICE)
    return APPS.get(app, app)


def notices(config: _Config, app: str) -> list[str]:
    """The warnings for an operator, from whom Python hides a `DeprecationWarning`."""
    found = [
        f"the setting {name} (REPLOG_{name.upper()}) is deprecated: {_SETTINGS[name].advice}"
        for name, _ in config._deprecated
    ]
    return [*found, f'app = "{app}" is deprecated: {_APP_ADVICE}'] if app in APPS else found
