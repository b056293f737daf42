"""A --dir on the command line overrides variables that name another cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from replog.cli import options
from replog.server.local import LocalCluster

PRODUCTION = "production.invalid:7000"


class Found(BaseException):
    """Ends a command before it connects."""


@pytest.fixture
def rehearsal(tmp_path, monkeypatch, replog):
    """A local cluster that counts as running, and variables that name another one."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(options, "is_stopped", lambda *_: False)
    assert replog("cert", "ca", "--dir", "production").code == 0
    monkeypatch.setenv("REPLOG_ENDPOINTS", PRODUCTION)
    monkeypatch.setenv("REPLOG_CERTIFICATES", "production/certificates/client")
    return LocalCluster.create("rehearsal", 2, cluster_id="rehearsal", secure=True)


@pytest.fixture
def target(replog, monkeypatch, tmp_path):
    """The addresses, the cluster id and the certificate directory that a command would use."""

    def stop(*arguments, find=options.find_cluster):
        raise Found(find(*arguments))

    def call(*arguments):
        with pytest.raises(Found) as found:
            replog(*arguments)
        addresses, cluster_id, tls = found.value.args[0]
        return addresses, cluster_id, tls and Path(tls.certificate).resolve().parent.relative_to(tmp_path).as_posix()

    monkeypatch.setattr(options, "find_cluster", stop)
    return call


def test_it_overrides_the_endpoints_and_the_certificate(rehearsal, target):
    expected = (rehearsal.addresses, "rehearsal", "rehearsal/certificates/client")
    for command in ("status", "transfer-leader", "snapshot take", "kv get a", "sql ;", "events list"):
        assert target(*command.split(), "--dir", "rehearsal") == expected
    assert target("kv", "lock", "--dir", "rehearsal", "name", "true") == expected


def test_a_plaintext_cluster_is_reached_without_the_certificate(rehearsal, target):
    plain = LocalCluster.create("plain", 1)
    assert target("status", "--dir", "plain") == (plain.addresses, "local", "")


@pytest.mark.parametrize("directory", ["missing", "empty", "rehearsal/n1"])
def test_a_directory_without_a_cluster_or_certificates_is_an_error(rehearsal, replog, directory):
    Path("empty").mkdir()

    refused = replog("sql", "DELETE FROM orders", "--dir", directory)

    assert (refused.code, "a directory that holds a cluster" in refused.err) == (2, True)


def test_variables_that_name_two_clusters_are_an_error(rehearsal, replog, target, monkeypatch):
    monkeypatch.setenv("REPLOG_DIR", "rehearsal")

    refused = replog("sql", "DELETE FROM orders")

    assert (refused.code, "unset one of them" in refused.err) == (2, True)
    monkeypatch.setenv("REPLOG_ENDPOINTS", rehearsal.addresses[0])
    assert target("status")[0] == rehearsal.addresses[:1]


def test_variables_and_options_that_do_not_conflict_with_it_apply(rehearsal, target, replog, monkeypatch):
    production = ([PRODUCTION], "", "production/certificates/client")
    assert target("status", "--dir", "rehearsal", "-e", PRODUCTION) == production
    assert target("status", "--dir", "missing", "-e", PRODUCTION) == production
    assert target("status", "--dir", "rehearsal", "--certificates", production[2])[2] == production[2]
    monkeypatch.setenv("REPLOG_DIR", "production")
    assert target("status") == production
    monkeypatch.setenv("REPLOG_DIR", "rehearsal")
    monkeypatch.delenv("REPLOG_CERTIFICATES")
    assert target("status", "--dir", "production") == production

    assert replog("cert", "client", "anna", "--role", "reader").code == 0
    monkeypatch.setenv("REPLOG_CERTIFICATES", "rehearsal/certificates/anna")
    monkeypatch.setenv("REPLOG_ENDPOINTS", rehearsal.addresses[1])
    assert target("status", "--dir", "rehearsal") == (rehearsal.addresses[1:], "", "rehearsal/certificates/anna")
