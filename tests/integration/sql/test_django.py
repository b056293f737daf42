"""Django's commands on the backend. `.ci/run django-lts django-newest` runs Django's own suite."""

import json
import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db.utils import ConnectionHandler

from replog.django import pool
from replog.django.options import connect_options, transaction_mode
from tests.integration.sql.conftest import AMPLE_SECONDS, column

OPTIONS = {
    "tls": "",
    "timeout": AMPLE_SECONDS,
    "statement_timeout": AMPLE_SECONDS,
    "init_command": "PRAGMA journal_mode=WAL;",
}
DAYS = "SELECT day FROM django_project_order"


@pytest.fixture
def manage(node, tmp_path):
    def manage(*arguments, code=0, **settings):
        options = {} if "ENGINE" in settings else OPTIONS
        database = {"ENGINE": "replog.django", "HOST": node.bound_address, "OPTIONS": options, **settings}
        environment = os.environ | {
            "DATABASE": json.dumps(database),
            "DJANGO_SETTINGS_MODULE": "django_project.settings",
            "PYTHONPATH": str(Path(__file__).parent),
        }
        command = [sys.executable, "-m", "django", *arguments]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=280)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    order = {"model": "django_project.order", "fields": {"at": "2020-01-01T20:00:00Z"}}
    (tmp_path / "order.json").write_text(json.dumps([order]))
    return manage


@pytest.mark.long
def test_the_commands_work(manage, auto):
    manage("migrate", "--run-syncdb")
    manage("loaddata", "order.json")
    assert "2020-01-02" in manage("dbshell", "--", f"ANALYZE; {DAYS}")
    tables = re.findall(r"table (?:= )?'(\w+)'", manage("inspectdb"))  # also those that it cannot describe
    assert tables == ["django_project_order", "other", "t"]
    manage("flush", "--noinput")
    assert column(auto, DAYS) == []


@pytest.mark.long
def test_a_file_whose_schema_has_time_zones_moves_in_and_out(manage, auto):
    local = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}
    manage("migrate", "--run-syncdb", **local)
    manage("loaddata", "order.json", **local)
    assert manage("dbshell", "--", "--import", "db.sqlite3").startswith("imported 1 row")
    manage("loaddata", "order.json")
    assert column(auto, DAYS) == ["2020-01-02"] * 2
    manage("dbshell", "--", "--export", "copy.sqlite3")
    manage("loaddata", "order.json", **local | {"NAME": "copy.sqlite3"})


@pytest.mark.long
@pytest.mark.parametrize("processes", [1, 2])
def test_tests_leave_the_real_database_alone(processes, manage, auto):
    version = column(auto, "SELECT version FROM _replog_sql_version")
    assert "Ran 7 tests" in manage("test", "django_project.cases", f"--parallel={processes}")
    assert column(auto, "SELECT version FROM _replog_sql_version") == version


@pytest.mark.long
def test_a_named_test_database_can_be_kept(manage, tmp_path):
    def creates_tables(*options):
        return "Creating table d" in manage("test", "django_project.cases.Values", "-v2", *options, TEST={"NAME": "t"})

    assert [creates_tables("--keepdb"), creates_tables("--keepdb"), creates_tables()] == [True, False, True]
    assert not (tmp_path / "t.replog").exists()


def test_settings_are_translated_or_explained():
    settings = {"NAME": Path("db.sqlite3"), "HOST": "a, b:1,[::1]", "PORT": 7, "OPTIONS": {"uri": True, "timeout": 5}}
    assert connect_options(settings) == {"cluster": "a:7,b:1,[::1]:7", "timeout": 5}
    assert connect_options(settings | {"OPTIONS": {"timeout": "20"}})["timeout"] == 20  # as from a variable or a URL
    with pytest.raises(ImproperlyConfigured, match="statement_timeout is 'soon'"):
        connect_options(settings | {"OPTIONS": {"statement_timeout": "soon"}})
    with pytest.raises(ImproperlyConfigured, match="HOST is missing"):
        connect_options(settings | {"HOST": ""})
    with pytest.raises(ImproperlyConfigured, match="unknown option 'sslmode'"):
        connect_options(settings | {"OPTIONS": {"sslmode": "require"}})
    with pytest.raises(ImproperlyConfigured, match="transaction_mode"):
        transaction_mode({"OPTIONS": {"transaction_mode": "later"}})


KILLED_IN_A_NESTED_BLOCK = """
import contextlib
from django.db import OperationalError, connection, transaction
from replog.sqlite import protocol

try:
    with transaction.atomic():
        connection.cursor().execute("INSERT INTO t (v) VALUES (1)")
        with contextlib.suppress(KeyError), transaction.atomic():
            channel = connection.connection._channel
            (holder,) = channel.query(protocol.ListActivity(channel.serial())).rows
            channel.client.propose(protocol.kill_command(holder[0]))
            raise KeyError
except OperationalError as error:
    print(error)
"""


@pytest.mark.long
def test_a_block_raises_if_its_transaction_has_ended_behind_a_caught_error(manage, auto):
    assert "an operator has ended" in manage("shell", "-c", KILLED_IN_A_NESTED_BLOCK)
    assert column(auto) == []


@pytest.mark.long
def test_the_commands_refuse_a_second_name_until_it_is_allowed(manage, connect):
    auto = connect(isolation_level=None)
    manage("migrate", "--run-syncdb", NAME="shop")
    manage("loaddata", "order.json", NAME="shop")
    for command in (["flush", "--noinput"], ["dbshell", "--", "DELETE FROM django_project_order"], ["migrate"]):
        refusal = manage(*command, NAME="staging", code=1)
        assert "NAME is 'staging'" in refusal
    assert len(column(auto, DAYS)) == 1
    auto.execute(re.findall(r"INSERT INTO .*\)", refusal)[-1])
    manage("flush", "--noinput", NAME="staging")
    assert column(auto, DAYS) == []


@pytest.mark.long
def test_resetting_staging_neither_empties_nor_claims_an_upgraded_database(manage, auto):
    manage("migrate", "--run-syncdb", NAME="staging")
    auto.execute("DROP TABLE IF EXISTS _replog_django_names")
    for _ in range(2):
        manage("loaddata", "order.json", NAME="")
    manage("migrate", NAME="staging")
    refusal = manage("flush", "--noinput", NAME="staging", code=1)
    assert len(column(auto, DAYS)) == 2
    auto.execute(re.findall(r"CREATE TABLE .* AS name", refusal)[-1].replace("staging", "shop"))
    manage("flush", "--noinput", NAME="shop")
    assert column(auto, DAYS) == []


@pytest.mark.long
def test_migrating_an_upgraded_database_to_zero_needs_a_recorded_name(manage, auto, tmp_path):
    (tmp_path / "other.py").write_text(
        "from django_project.settings import *\nINSTALLED_APPS = ['django.contrib.contenttypes']"
    )
    migrate = ("migrate", "--settings=other", "contenttypes")
    manage(*migrate, NAME="shop")
    manage(*migrate, "0001", NAME="shop")
    auto.execute("DROP TABLE _replog_django_names")
    refusal = manage(*migrate, "zero", NAME="shop", code=1)
    assert column(auto, "SELECT model FROM django_content_type") == ["contenttype"]
    auto.execute(re.findall(r"CREATE TABLE .* AS name", refusal)[-1])
    manage(*migrate, "zero", NAME="shop")
    assert column(auto, "SELECT name FROM django_migrations") == []


@pytest.mark.long
def test_an_import_records_the_name(manage, tmp_path):
    (dump := tmp_path / "dump.sql").write_text("CREATE TABLE customers (name)")
    manage("dbshell", "--", "--import", str(dump), NAME="shop")
    assert "belongs to 'shop'" in manage("migrate", NAME="staging", code=1)


@pytest.mark.long
def test_commands_that_delete_no_data_need_no_recorded_name(manage, auto, tmp_path):
    (tmp_path / "other.py").write_text(
        "from django_project.settings import *\nINSTALLED_APPS = ['django.contrib.contenttypes']"
    )
    manage("migrate", "--settings=other", NAME="shop")
    assert "DELETE FROM" in manage("sqlflush", "--settings=other", NAME="shop")
    manage("migrate", "--settings=other", "--fake", "contenttypes", "zero", NAME="shop")
    assert column(auto, "SELECT model FROM django_content_type") == ["contenttype"]


@pytest.mark.long
def test_a_second_name_can_run_the_commands_that_only_read(manage):
    manage("migrate", "--run-syncdb", NAME="shop")
    for command in (["sqlflush"], ["migrate", "--check"], ["migrate", "--plan"]):
        manage(*command, NAME="staging")
    assert "belongs to 'shop'" in manage("migrate", NAME="staging", code=1)


@pytest.fixture
def named(node):
    yield lambda name: closing(pool.connect(name=name, cluster=node.bound_address, tls=""))
    pool.forget(node.bound_address)


@pytest.mark.parametrize("first", ["shop", ""])
def test_a_second_name_can_only_read(first, named):
    with named(first) as production, named("staging") as staging:
        assert column(staging, "SELECT 1") == [1]
        for ending in ("ROLLBACK", "COMMIT"):
            production.executescript(f"BEGIN; CREATE TABLE t (id, v); INSERT INTO t VALUES (1, 1), (2, 2); {ending}")
        for script in ("DELETE FROM t", "DROP TABLE t", "BEGIN; UPDATE t SET v = -v"):
            with pytest.raises(ImproperlyConfigured, match="NAME is 'staging'"):
                staging.executescript(script)
        assert column(staging) == [1, 2]


def test_the_first_write_to_existing_data_records_its_name(named, auto):
    for name in ("", "shop"):
        with named(name) as db:
            db.execute("INSERT INTO t (v) VALUES (?)", [name])
    with named("staging") as staging, pytest.raises(ImproperlyConfigured, match="belongs to 'shop'"):
        staging.execute("DELETE FROM t")
    assert column(auto) == ["", "shop"]


def test_a_reset_of_existing_data_needs_a_recorded_name(named, auto):
    with named("staging") as staging, named("shop") as production:
        for db in (staging, production):
            with pytest.raises(ImproperlyConfigured, match="may belong to another name") as refusal:
                db.check_reset()
        auto.execute(str(refusal.value).rpartition(": ")[2])
        production.check_reset()
        with pytest.raises(ImproperlyConfigured, match="belongs to 'shop'"):
            staging.check_reset()


def test_a_file_name_in_another_directory_and_no_name_mean_the_same_database(named, connect):
    for name in (Path("/releases/1/db.sqlite3"), "/releases/2/db.sqlite3", r"C:\site\db.sqlite3", "", None):
        with named(name) as db:
            db.executescript("CREATE TABLE IF NOT EXISTS t (id, v); INSERT INTO t DEFAULT VALUES")
    assert len(column(connect())) == 5


@pytest.mark.parametrize(("name", "hosts", "count"), [("test__gw0", "aa", 2), ("t", "ab", 2), ("t", "aa", 1)])
def test_aliases_share_a_test_database_only_on_request(name, hosts, count, monkeypatch):
    entries = [{"ENGINE": "replog.django", "HOST": host, "TEST": {"NAME": name}} for host in hosts]
    handler = ConnectionHandler(dict(zip(("default", "other"), entries, strict=True)))
    monkeypatch.setattr("replog.django.creation.connections", handler)
    assert len({each.creation.test_db_signature() for each in handler.all()}) == count
