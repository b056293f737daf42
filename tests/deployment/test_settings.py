"""Every setting reaches the nodes through Compose and through the chart, or is refused by name.

The cases come from the settings' definitions. The default tests read the compose file themselves;
the long ones ask the real Compose and Helm.
"""

import json
import os
import re
import shutil
import subprocess
import tomllib
from contextlib import suppress
from functools import cache

import pytest
import yaml

from cluster.tools import compose_settings
from replog.errors import ConfigError
from replog.server.config_file import REMOVED_VARIABLES, all_variables, effective_values, load, render
from tests import ROOT
from tests.containers.compose import FILE, FIVE
from tests.deployment.test_chart import helm
from tests.deployment.test_chart import render as manifests_of

REQUIRED = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data"}
DEFAULTS = effective_values(load(None, REQUIRED))
SECTIONS = {name: section for section, values in DEFAULTS.items() for name in values}
SERVICES = yaml.safe_load((ROOT / FILE).read_text())["services"]
KEY = "age1" + "q" * 58
CANDIDATES = (
    *(True, False, "1.5 MiB", "48MiB", "1m30s", "30ms", 2_000_000, 60, 7, 3, 1, 16, "1h30m"),
    *("sql", "disk", "debug", "json", "uvarint", "crc64", "thread", "http://127.0.0.1:4318", "s3://bucket/a?region=b"),
    *([KEY, KEY.replace("qq", "qp", 1)], ["a:7000", "b:7000"], {"n1": "a:7000"}, "a:7000", "text"),
)
"""Values in the forms of docs/reference/configuration.md."""


def variable(name):
    return f"REPLOG_{name.upper()}"


def as_text(value):
    if isinstance(value, dict):
        value = [f"{name}={address}" for name, address in value.items()]
    return ",".join(value) if isinstance(value, list) else str(value)


def parsed(name, text):
    return effective_values(load(None, {**REQUIRED, variable(name): text}))[SECTIONS[name]][name]


@cache
def sample(name):
    """A value other than the default. Settings that need other settings get "text"."""
    default = DEFAULTS[SECTIONS[name]][name]
    for value in sorted(CANDIDATES, key=lambda each: isinstance(each, list) != isinstance(default, tuple)):
        if isinstance(default, str) and not isinstance(value, str):
            continue
        with suppress(ConfigError):
            if parsed(name, as_text(value)) != default:
                return value
    return "text"


def refusal(environment):
    """The exit code and message of the service `certificates`, up to where it needs its volumes."""
    script = SERVICES["certificates"]["command"][0].replace("$$", "$").partition("cd /store")[0]
    done = subprocess.run(["sh", "-euc", script], env=environment, capture_output=True, text=True, timeout=60)
    return done.returncode, done.stderr


def interpolated(environment, given):
    def value(found):
        return given.get(found[1]) or found[2]

    return {name: re.sub(r"\$\{(\w+):-([^}]*)\}", value, text) for name, text in environment.items()}


def test_the_list_for_compose_is_current():
    assert compose_settings.FILE.read_text() == compose_settings.render(), "run: python -m docs.docsite"


def test_the_cases_cover_every_variable():
    assert sorted(map(variable, SECTIONS)) == all_variables()


@pytest.mark.parametrize("name", [*all_variables(), *REMOVED_VARIABLES, "REPLOG_BACKUP_RECIPIENT"])
def test_the_compose_file_passes_a_setting_to_every_node_or_names_it(name):
    given = {name: "given"}
    listed = (ROOT / SERVICES["node1"]["env_file"][0]).read_text().splitlines()
    received = [
        ((given if name in listed else {}) | interpolated(SERVICES[node]["environment"], given)).get(name)
        for node in FIVE
    ]

    code, message = refusal(interpolated(SERVICES["certificates"]["environment"], given))

    if name in message:
        assert "given" not in received
        assert code == (name != "REPLOG_CERTIFICATES")  # clients on the host read that variable
    else:
        assert (received, code, message) == (["given"] * 5, 0, "")


@pytest.mark.parametrize("builder", ["certificates", "postgres1"])
def test_only_one_service_builds_each_image(builder):
    users = {name: each for name, each in SERVICES.items() if each["image"] == SERVICES[builder]["image"]}

    assert [name for name, each in users.items() if "build" in each] == [builder]


@pytest.fixture
def compose_config(tmp_path):
    """Returns the environments of the services, as the installed Compose resolves them."""
    program = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
    (tmp_path / "cluster").mkdir()
    for path in (ROOT / FILE, *ROOT.glob("cluster/compose*")):
        shutil.copy(path, tmp_path / path.relative_to(ROOT))

    def resolve(settings):
        (tmp_path / ".env").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        environment = {name: os.environ[name] for name in ("PATH", "HOME")}
        command = [*program, "--profile", "five", "config"]
        text = subprocess.check_output(command, cwd=tmp_path, env=environment, timeout=120)
        return {name: each.get("environment") for name, each in yaml.safe_load(text)["services"].items()}

    return resolve


@pytest.mark.long
def test_compose_passes_every_setting_or_names_it(compose_config):
    given = {variable(name): as_text(sample(name)) for name in SECTIONS}

    found = compose_config(given)

    code, message = refusal(found["certificates"])
    named = set(re.findall(r"REPLOG_\w+", message))
    assert code == 1
    for node in FIVE:
        assert {name for name, value in given.items() if found[node].get(name) != value} == named & given.keys()


@pytest.mark.long
def test_compose_keeps_the_settings_of_other_files_and_adds_none(compose_config, tmp_path):
    (tmp_path / "own.env").write_text(f"REPLOG_BACKUP_RECIPIENTS={KEY}\n")
    (tmp_path / "nodes.env").write_text("AWS_ACCESS_KEY_ID=dummy\n")
    (tmp_path / "docker-compose.override.yml").write_text("services: {node1: {env_file: own.env}}")

    found = compose_config({"REPLOG_ENV_FILE": "nodes.env", "UNRELATED": "secret"})

    given = {name: value for name, value in found["node1"].items() if value is not None}
    assert given == {
        "AWS_ACCESS_KEY_ID": "dummy",
        "REPLOG_BACKUP_RECIPIENTS": KEY,
        "REPLOG_ADVERTISE_ADDRESS": "node1:7000",
        "REPLOG_CERTIFICATES": "/certificates",
        "REPLOG_CLUSTER_ID": "compose",
        "REPLOG_INITIAL_MEMBERS": "node1=node1:7000,node2=node2:7000,node3=node3:7000",
        "REPLOG_NODE_ID": "node1",
    }
    assert refusal(found["certificates"]) == (0, "")


@pytest.mark.long
@pytest.mark.parametrize("name", SECTIONS)
def test_the_chart_passes_a_setting_or_names_it(name, tmp_path):
    section = SECTIONS[name]
    (tmp_path / "values.yaml").write_text(json.dumps({"config": {section: {name: sample(name)}}}))
    values = (f"--values={tmp_path}/values.yaml", "--set=tls.existingSecretPrefix=nodes")

    if (done := helm(*values)).returncode:
        assert f"config.{section}.{name} is set by the chart" in done.stderr
        return

    text = manifests_of(*values)["ConfigMap", "db-replog"]["data"]["db-replog-0.toml"]
    path = tmp_path / "node.toml"
    path.write_text(render({section: {name: tomllib.loads(text)[section][name]}}))
    path.chmod(0o600)
    received = effective_values(load(str(path), REQUIRED))[section][name]
    assert received == parsed(name, as_text(sample(name))) != DEFAULTS[section][name]
