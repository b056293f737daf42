"""A service's settings come from the node's file and environment, and are checked like replog's."""

import json
import os
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import Literal

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.cli.restore_trial import _isolated
from replog.errors import ConfigError
from replog.server.config_file import load
from replog.server.process import make_node
from replog.service import Service
from tests.integration.contract.test_own_services import Lines
from tests.unit.server.test_config_check import NODE, PLAIN, check  # noqa: F401 - a fixture


@dataclass(frozen=True)
class Settings:
    region: str
    prefix: str = ""
    cache_bytes: int = 1024
    idle_seconds: float = 5.0
    delay_ms: int = 0
    ratio: float = 0.5
    workers: int | None = None
    compress: bool = False
    mode: Literal["fast", "safe"] = "safe"
    mirrors: list[str] = field(default_factory=list)
    spool: Path = Path("spool")
    password: str = field(default="", repr=False)

    def __post_init__(self):
        if self.ratio > 1:
            raise ValueError("ratio must not exceed 1")
        if self.password.startswith("short"):
            raise ConfigError("password", self.password, "a longer one")
        if self.workers == 0:
            raise ConfigError("workers", self.workers, "at least 1")


class Configured(Service):
    def __init__(self, context):
        super().__init__(context)
        self.settings = context.settings(Settings)


def machine():
    return Lines(Configured)


APP = NODE + PLAIN + f'app = "{__name__}:machine"\n[app]\n'
EU = APP + 'region = "eu"\n'


def embedded(machine, **values):
    return Node(ClusterConfig(), NodeConfig(node_id="n1", data_dir="unused", app_settings=values), machine)


def test_values_are_parsed_by_type_and_name_and_a_variable_overrides_the_file(check, monkeypatch):  # noqa: F811
    variables = {"CACHE_BYTES": "2 MiB\r", "COMPRESS": "Yes", "MIRRORS": "a b, c", "PASSWORD": "hunter2", "RATIO": ""}
    for name, text in variables.items():
        monkeypatch.setenv(f"REPLOG_APP_{name}", text)
    text = (
        'prefix = "> "\nCache-Bytes = 1\nidle_seconds = "2m"\ndelay_ms = "1s"\nratio = 1\nmode = "FAST"\nspool = "s"\n'
    )

    code, printed, warnings = check(EU + text)

    assert (code, warnings) == (0, "")
    assert "hunter2" not in printed
    expected = Settings("eu", "> ", 2**21, 120, 1000, 1, None, True, "fast", ["a b", "c"], Path("s"), "hunter2")
    configuration = load("node.toml", os.environ)
    for each in (configuration, _isolated(configuration, Path("trial"))):
        assert make_node(each).state_machine.context.settings(Settings) == expected
    for name in variables:
        monkeypatch.delenv(f"REPLOG_APP_{name}")
    assert check(printed)[1] == printed
    assert json.loads(check(printed, "--json")[1])["app"]["cache_bytes"] == 2**21


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (EU + "cash_bytes = 1\n", "node.toml: app.cash_bytes: found 'cash_bytes', allowed: cache_bytes (nearest)"),
        (EU + 'cache_bytes = "many"\n', "node.toml: app.cache_bytes: found 'many', allowed: a size"),
        (EU + 'mode = "slow"\n', "one of fast, safe"),
        (EU + "prefix = true\n", "a string"),
        (EU + "workers = 0\n", "node.toml: app.workers: found 0, allowed: at least 1"),
        (EU + "ratio = 2\n", "ratio must not exceed 1"),
        (APP + 'regoin = "eu"\n', "a value in [app] of node.toml or in REPLOG_APP_REGION; is regoin a typo?"),
        (NODE + PLAIN + '[app]\nregion = "eu"\n', "no service has settings"),
        (NODE + PLAIN + '[apps]\nregion = "eu"\n', "app (nearest)"),
        ('app = "kv"\n' + NODE + PLAIN, "only under [process]"),
        (NODE + "app_settings = {}\n" + PLAIN, "node.app_settings"),
    ],
)
def test_a_wrong_setting_is_named(check, text, cause):  # noqa: F811
    code, printed, error = check(text)

    assert (code, printed) == (2, "")
    assert cause in error


def test_a_wrong_variable_is_named_and_an_unknown_one_gets_a_warning(check, monkeypatch):  # noqa: F811
    monkeypatch.setenv("REPLOG_APP_CASH_BYTES", "1")
    for text in (EU, NODE + PLAIN):
        assert check(text)[::2] == (0, "warning: ignoring unknown environment variable REPLOG_APP_CASH_BYTES\n")
    monkeypatch.setenv("REPLOG_APP_WORKERS", "0")
    assert "REPLOG_APP_WORKERS: found 0" in check(EU)[2]


def test_an_error_hides_a_secret(check, monkeypatch):  # noqa: F811
    said = [check(EU + f"password = {value}\n")[2] for value in ('"short-s3cret"', '["s3cret"]')]
    monkeypatch.setenv("REPLOG_APP_PASSWORD", "short-s3cret")
    for text in (*said, check(EU)[2]):
        assert "password: found '(hidden)'" in text.lower()
        assert "s3cret" not in text


def test_an_embedded_node_takes_them_from_its_configuration(monkeypatch):
    monkeypatch.setenv("REPLOG_APP_REGION", "ignored")
    node = embedded(machine(), region="eu", workers=None, spool=Path("s"), mirrors=("a",))
    context = node.state_machine.context

    assert context.settings(Settings) == Settings("eu", spool=Path("s"), mirrors=["a"])
    assert hash(node.config)
    with pytest.raises(RuntimeError, match="in node_services or a constructor"):
        context.settings(make_dataclass("Late", []))
    with pytest.raises(ConfigError, match=r"app_settings\.worker: .*workers \(nearest\)"):
        embedded(machine(), region="eu", worker=1)


@pytest.mark.parametrize(
    ("kind", "text"),
    [(dict, "need a dataclass"), (make_dataclass("Odd", [("a", dict, None)]), "Odd.a: a setting cannot have the type")],
)
def test_an_unfit_class_is_refused_even_if_no_value_is_given(kind, text):
    with pytest.raises(TypeError, match=text):
        embedded(Lines(lambda context: context.settings(kind)))
