"""`replog cert`, from an empty directory to another authority."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from replog.security.discovery import chosen
from replog.server.local import LocalCluster

Replog = Callable[..., Any]


@pytest.fixture
def cert(replog: Replog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Replog:
    """`replog cert` in an empty directory, where an authority was made."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("REPLOG_CERTIFICATES", raising=False)
    assert replog("cert", "ca").code == 0
    return lambda *arguments: replog("cert", *arguments)


def shown(cert: Replog, *arguments: str) -> dict[str, Any]:
    lines = cert("show", "--json", *arguments).out.splitlines()
    return {row["directory"].removeprefix("data/certificates/"): row for row in map(json.loads, lines)}


def test_a_program_that_serves_others_is_known_by_its_host_and_never_passes_for_a_node(cert: Replog) -> None:
    assert cert("client", "db", "--host", "db.example", "--host", "10.0.0.1").code == 0
    assert cert("client", "thief", "--host", "replog").code == 2
    assert cert("client", "thief", "--host", "REPLOG").code == 2
    assert cert("client", "Replog", "--host", "10.0.0.1").code == 2

    assert shown(cert)["db"]["hosts"] == ["db.example", "10.0.0.1"]


def test_it_makes_them_for_nodes_and_clients_and_shows_for_whom_they_are(cert: Replog) -> None:
    assert cert("node", "n1", "--host", "10.0.0.1").code == 0
    assert cert("client", "anna", "--role", "writer", "--days", "10").code == 0

    rows = shown(cert)
    assert [(rows[name]["kind"], rows[name]["name"], rows[name]["role"]) for name in ("n1", "anna", "client")] == [
        ("node", "n1", None),
        ("client", "anna", "writer"),
        ("client", "local", "admin"),
    ]
    assert rows["n1"]["hosts"] == ["replog", "localhost", "127.0.0.1", "::1", "10.0.0.1"]
    assert rows["authority"]["kind"] == "authority"
    table = cert("show").out
    assert "client anna   writer" in table
    assert "in 9 days" in table


def test_nothing_that_is_there_is_replaced_by_mistake(cert: Replog, tmp_path: Path) -> None:
    cert("node", "n1")
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    wrong = cert("client", "anna", "--role", "writter").err
    assert wrong.startswith("replog: Invalid value for '--role': found 'writter', allowed: one of monitor, ")
    for again in (("ca",), ("node", "n1"), ("client", "n1"), ("client", "authority")):
        assert cert(*again).code == 2
    for again in (("ca",), ("node", "n1")):
        assert cert(*again, "--if-missing").code == 0
    assert cert("renew").out.count("still good") == 2
    assert {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()} == before


def test_what_does_not_fit_is_named_and_the_exit_code_says_so(cert: Replog, tmp_path: Path) -> None:
    cert("node", "n1")
    cert("client", "anna")
    kept = tmp_path / "data" / "certificates"
    (kept / "n1" / "tls.key").write_bytes((kept / "anna" / "tls.key").read_bytes())

    found = cert("show")
    assert found.code == 1
    assert "! data/certificates/n1: data/certificates/n1/tls.key is the key of another certificate" in found.out
    renewed = cert("renew")
    assert renewed.code == 1
    assert "data/certificates/n1: not renewed: " in renewed.out
    assert "data/certificates/anna: still good" in renewed.out
    missing = cert("show", "typo")
    assert missing.code == 2
    assert "typo/tls.crt" in missing.err


def test_an_authority_is_replaced_by_three_times_two_commands(cert: Replog) -> None:
    cert("node", "n1")
    before = shown(cert)["n1"]["authority"]

    for step in ("1 of 3", "2 of 3", "3 of 3"):
        assert step in cert("rotate").out
        assert "data/certificates/n1: renewed" in cert("renew").out
        assert shown(cert)["n1"]["problems"] == []

    assert shown(cert)["n1"]["authority"] != before


def test_no_step_to_another_authority_is_taken_before_everybody_has_the_last_one(cert: Replog) -> None:
    """Else two nodes could meet that do not know each other's authority."""
    cert("node", "n1")
    assert cert("rotate").code == 0
    before = cert("show").out

    early = cert("rotate")

    assert early.code == 2
    assert "data/certificates/client" in early.err
    assert "`replog cert renew`" in early.err
    assert cert("show").out == before
    cert("renew")
    assert "2 of 3" in cert("rotate").out


@pytest.mark.parametrize("user", ["ada", "decade"])
def test_a_name_that_is_not_found_is_not_taken_for_a_serial_number(cert: Replog, user: str) -> None:
    """It would be said to be shut out, and get in."""
    cert("client", "anna", "--out", "elsewhere")

    refused = cert("revoke", user)

    assert refused.code == 2
    assert "its directory" in refused.err
    assert cert("revoke", "elsewhere").code == 0


def test_a_stolen_key_is_shut_out_and_its_owner_gets_a_new_one(cert: Replog, tmp_path: Path) -> None:
    cert("node", "n1")
    cert("client", "anna")
    kept = tmp_path / "data" / "certificates"
    stolen = tmp_path / "stolen"
    shutil.copytree(kept / "anna", stolen)
    serial = shown(cert)["n1"]["serial"]

    assert "copy that file next to each node's certificates" in cert("revoke", "anna").out
    assert cert("revoke", serial.lower()).code == 0
    assert cert("revoke", "nobody").code == 2
    cert("node", "n2", "--out", "data/n2/certificates")  # as `replog up` does
    assert cert("revoke", "n2").code == 0

    revoked = (kept / "n1" / "revoked.txt").read_text()
    assert "client anna" in revoked
    assert "node n2" in revoked
    assert "n1" not in shown(cert)
    shutil.copy(kept / "n1" / "revoked.txt", stolen)
    assert "it was revoked" in cert("show", "stolen").out
    assert cert("client", "anna").code == 0
    assert shown(cert)["anna"]["problems"] == []


def test_a_serial_number_shuts_out_the_key_also_after_a_renewal(cert: Replog) -> None:
    """A node shows its newest certificate to everybody, so the thief has that one, too."""
    cert("node", "n1", "--out", "elsewhere")
    serial = shown(cert, "elsewhere")["elsewhere"]["serial"]
    cert("rotate")
    cert("renew", "elsewhere")

    assert cert("revoke", serial).code == 0

    shutil.copy("data/certificates/authority/revoked.txt", "elsewhere")
    assert "it was revoked" in cert("show", "elsewhere").out
    assert "its key is not known" in cert("revoke", "AB" * 20).err


def test_a_node_of_this_machine_whose_key_was_stolen_gets_a_new_one_by_itself(cert: Replog, tmp_path: Path) -> None:
    """`replog up` renews certificates at its start, and now and then."""
    cluster = LocalCluster.create(str(tmp_path / "up"), 1, secure=True)
    key = Path(cluster.nodes["n1"].certificates, "tls.key")
    stolen = key.read_bytes()
    assert cert("revoke", "n1", "--dir", cluster.directory).code == 0

    cluster.renew_certificates()

    assert key.read_bytes() != stolen
    assert cert("show", "--dir", cluster.directory).code == 0


@pytest.mark.usefixtures("cert")
def test_who_names_no_certificate_uses_those_of_the_directory_for_the_nodes_that_they_are_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours = str(tmp_path / "data/certificates/client/tls.crt")

    def used(tls: str | None, address: str) -> str | None:
        found = chosen(tls, [address])
        return found.certificate if found is not None else None

    assert used(None, "10.0.0.1:7000") == ours, "`cert ca` has made them for other machines"
    assert used(None, "127.0.0.1:7000") is None, "what runs here may be a node in a program, with plain text"
    (tmp_path / "data" / "cluster.json").write_text('{"nodes": [{"address": "127.0.0.1:7001"}]}')
    assert used(None, "localhost:7001") == ours, "`up` has made them"
    assert used(None, "127.0.0.1:7000") is None
    assert used(None, "10.0.0.1:7001") is None
    assert used("", "127.0.0.1:7001") is None
    monkeypatch.setenv("REPLOG_CERTIFICATES", "data/certificates/client")
    assert used(None, "127.0.0.1:9") == ours
    monkeypatch.setenv("REPLOG_CERTIFICATES", "")
    assert used(None, "127.0.0.1:7001") is None
