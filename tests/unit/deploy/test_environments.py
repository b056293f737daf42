"""Development, staging and production share no data, CA, backup location, secret or cluster id."""

import shutil
from pathlib import Path

import pytest

from replog.cli.options import ClusterOptions
from replog.deploy import env_file
from replog.deploy.host import Host
from replog.deploy.hosts import move
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.inventory import read
from tests.unit.cli.test_local_cluster import variables_of

STAGING = "delta,epsilon,zeta"


@pytest.fixture
def both(operator):
    """Production runs with a backup, and staging has been added but not started."""
    Host().append("replog.env", "REPLOG_BACKUP_TO=s3://production\n")
    Host().append(".replog/secrets.env", "AWS_SECRET_ACCESS_KEY=production\n")
    operator("upgrade --no-build")
    done = operator.run("init", "--env", "staging", "--hosts", STAGING)
    assert "replog compose --env staging up" in done.out
    return operator


@pytest.mark.long
def test_each_environment_has_its_own_cluster(both):
    both("--env staging up")
    both.deploy("second", "--env staging")

    assert [*both.world.running().values()] == ["first"] * 3 + ["second"] * 3
    names = ("REPLOG_CLUSTER_ID", "REPLOG_BACKUP_TO", "AWS_SECRET_ACCESS_KEY")
    found = [both.world.hosts["alpha"].variables(), both.world.hosts["delta"].variables()]
    found.append(variables_of("node1", Path("compose.yaml")))
    assert [[each.get(name) for name in names] for each in found] == [
        ["compose", "s3://production", "production"],
        ["staging", "", None],
        ["compose-local", "", None],
    ]
    assert (
        len({Path(f".replog/{link}/certificates/client/ca.crt").read_text() for link in ("hosts", "hosts.staging")})
        == 2
    )


@pytest.mark.long
def test_a_client_command_ignores_the_variables_of_another_cluster(both):
    both("up --env=staging")

    where = ClusterOptions(
        endpoints="alpha:7001", certificates=".replog/hosts/certificates/client", environment="staging"
    ).find()

    assert where.addresses == ["delta:7002", "epsilon:7002", "zeta:7002"]
    assert Path(where.tls.key).samefile(".replog/hosts.staging/certificates/client/tls.key")


@pytest.mark.long
@pytest.mark.parametrize("command", [["compose", "restore", "s3://x"], ["compose", "upgrade"], ["status"]])
@pytest.mark.parametrize("name", ["stagign", ""])
def test_a_wrong_name_never_selects_production(both, command, name):
    done = both.run(*command, "--env", name)

    assert (done.code, "it has staging" in done.err) == (2, True)


@pytest.mark.long
@pytest.mark.parametrize("line", ["REPLOG_BACKUP_TO=s3://production/", "REPLOG_CLUSTER_ID=compose"])
def test_a_shared_location_or_id_is_refused_for_staging_alone(both, line):
    Host().append("replog.staging.env", f"{line}\n")

    assert f"staging has the same {line.partition('=')[0]} as the default" in both.refusal("--env staging up")
    both("upgrade")


@pytest.mark.long
def test_a_copied_inventory_is_refused(both):
    shutil.copy("replog-hosts.toml", "replog-hosts.test.toml")
    assert both.run("init").code == 0

    assert "the same `project`" in both.refusal("--env test restore s3://bucket")
    assert both.world.outages == 0


@pytest.mark.long
def test_a_clone_gets_the_files_of_every_environment(both):
    shutil.rmtree(".replog")
    assert "run `replog init`" in both.refusal("--env staging up")

    assert both.run("init").code == 0

    both("--env staging up")


@pytest.mark.parametrize(
    "options",
    [["--env", "test"], ["--env", "../x", "--hosts", STAGING], ["--env", "local"], ["--env", "", "--hosts", STAGING]],
)
def test_init_writes_nothing_for_a_wrong_environment(new_operator, options):
    before = sorted(Path().iterdir())

    assert (new_operator.run("init", *options).code, sorted(Path().iterdir())) == (2, before)


def test_the_hosts_take_the_cluster_id_of_the_data_that_moves(new_operator):
    for _ in range(2):
        move._take_cluster_id(SeveralHosts(Host(), "replog compose", read()))

    assert env_file.recorded(Host(), "replog.env")["REPLOG_CLUSTER_ID"] == "compose-local"
    assert Path("replog.env").read_text().count("compose-local") == 1


def test_a_service_with_a_port_gets_another_one_in_each_environment(new_operator, monkeypatch):
    monkeypatch.setattr("replog.cli.init.declared_port", lambda _: 6379)

    outputs = [new_operator.run("init", "--env", name, "--hosts", "alpha,beta,gamma").out for name in ("one", "two")]

    found = [env_file.recorded(Host(), f"replog.{name}.env")["REPLOG_SERVICE_BIND_ADDRESS"] for name in ("one", "two")]
    assert (found, "alpha:6382" in outputs[1]) == (["0.0.0.0:6381", "0.0.0.0:6382"], True)
