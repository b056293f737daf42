"""`replog config check` refuses what `serve` refuses, and prints a file that means the same."""

import json

import pytest

from replog.cli import main
from replog.server.config_file import load
from replog.server.etcd_variables import SETTINGS

NODE = '[node]\nnode_id = "n1"\ndata_dir = "data"\n'
OTHERS = '[cluster]\ninitial_members = "n2=127.0.0.1:7002"\n'
PLAIN = "[process]\ninsecure = true\n"


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(text, *options):
        (tmp_path / "node.toml").write_text(text)
        (tmp_path / "node.toml").chmod(0o600)
        capsys.readouterr()
        return main.run(["config", "check", "node.toml", *options]), *capsys.readouterr()

    return run


def test_the_output_is_a_complete_file_with_the_environment_applied(check, monkeypatch, tmp_path):
    monkeypatch.setenv("REPLOG_CACHE_BYTES", "2MiB")
    monkeypatch.setenv("REPLOG_COLOUR", "2MiB")

    code, printed, warning = check('[cluster]\ninitial_members = "n1=127.0.0.1:7001"\n' + NODE + PLAIN)

    assert code == 0
    assert "cache_bytes = 2097152" in printed
    assert "unknown environment variable REPLOG_COLOUR" in warning
    assert not (tmp_path / "data").exists()
    expected = load("node.toml", {"REPLOG_CACHE_BYTES": "2MiB"})
    assert json.loads(check(printed, "--json")[1])["node"]["bind_address"] == "127.0.0.1:7001"
    assert load("node.toml", {}) == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (NODE + "cash_bytes = 1\n" + PLAIN, "cache_bytes (nearest)"),
        (NODE + 'cache_bytes = "many"\n' + PLAIN, "node.cache_bytes"),
        (NODE + 'backup_to = "ftp://host/x"\n' + PLAIN, "backup_to"),
        (NODE + 'bind_address = "0.0.0.0:7000"\n' + PLAIN, "insecure_anywhere"),
        (NODE + PLAIN + 'app = "no_such_module:Machine"\n', "no_such_module"),
        (NODE + 'certificates = "missing"\n', "missing"),
        (NODE, "--insecure"),
        (NODE + 'caller_bytes_max = "256MiB"\n' + PLAIN, "caller_bytes_max"),
        (NODE + 'append_bytes_max = "32MiB"\n' + PLAIN, "append_bytes_max"),
        (NODE + 'bind_address = "0.0.0.0:7000"\ninsecure_anywhere = true\n' + PLAIN, "advertise_address"),
        (OTHERS + NODE + PLAIN, "one of initial_members"),
    ],
)
def test_a_wrong_setting_is_named(check, text, cause):
    code, printed, error = check(text)

    assert (code, printed) == (2, "")
    assert cause in error


def test_the_certificates_and_the_data_may_be_elsewhere(check):
    assert check(OTHERS + NODE + 'certificates = "missing"\n', "--skip-certificates")[0] == 0


def test_the_file_may_be_given_as_for_serve(check):
    assert "not both" in check(NODE + PLAIN, "--config", "other.toml")[2]
    assert main.run(["config", "check", "--config", "node.toml"]) == 0


def test_a_variable_of_etcd_gets_a_warning_that_names_the_setting(check, monkeypatch):
    for name in ("QUOTA_BACKEND_BYTES", "ROOT_PASSWORD", "SERVICE_HOST", "CLIENT_PORT_2379_TCP"):
        monkeypatch.setenv(f"ETCD_{name}", "secret")

    code, printed, warnings = check(NODE + PLAIN)

    assert code == 0
    assert [line.partition("ETCD_")[2] for line in warnings.splitlines() if "ETCD_" in line] == [
        "QUOTA_BACKEND_BYTES: replog's setting is quota_bytes (REPLOG_QUOTA_BYTES)",
        "ROOT_PASSWORD: replog has no such setting",
    ]
    assert [name for name in SETTINGS.values() if name not in printed] == []
