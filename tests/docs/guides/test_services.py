"""The shell samples of the guides to the store, SQL, state machines and security run as written.

Only their addresses and paths are replaced. The container tests run the blocks that need Docker.
"""

import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from replog.server.local_files import free_ports
from tests import ROOT
from tests.docs.test_doc_samples import sample, samples, with_nodes

pytestmark = [pytest.mark.long, pytest.mark.slow]

needs_etcd = pytest.mark.skipif(not (shutil.which("etcd") and shutil.which("etcdctl")), reason="needs etcd and etcdctl")


@pytest.fixture(autouse=True)
def terminal(tmp_path, monkeypatch):
    """Give each test an empty directory, with this environment's programs on the path."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    for name in [name for name in os.environ if name.startswith(("REPLOG_", "ETCD", "DJANGO_"))]:
        monkeypatch.delenv(name)


def shell(script):
    done = subprocess.run(["bash", "-ec", script], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def python(source):
    Path("program.py").write_text(source)
    return shell("python program.py")


@contextmanager
def started(command):
    """Run a command in the background, and end it with Ctrl-C."""
    arguments = ["bash", "-c", f"exec {command}"]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            try:
                process.communicate(timeout=60)
            finally:
                process.kill()


def read_until(process, text):
    printed = ""
    for line in process.stdout:
        printed += line
        if text in line:
            return printed
    raise AssertionError(printed)


@contextmanager
def up(command):
    """Run `replog up` on free ports, and yield the nodes' addresses and what it has printed."""
    with started(command.replace("--port 7001", "--port 0")) as process:
        printed = read_until(process, "ctrl-C stops them all")
        yield [node["address"] for node in json.loads(Path("data/cluster.json").read_text())["nodes"]], printed


def wait_until(command):
    deadline = time.monotonic() + 60
    while subprocess.run(["bash", "-c", command], capture_output=True, timeout=60).returncode:
        assert time.monotonic() < deadline, command
        time.sleep(0.2)


@needs_etcd
def test_the_store_serves_its_own_clients_and_etcdctl():
    start, native, etcdctl, _, retention = samples("docs/key-value.md", "sh")
    (threads,) = samples("docs/key-value.md", "py")

    with up(start) as (addresses, printed):
        (export,) = re.findall(r"export ETCDCTL_API.*\n", printed)

        assert shell(native).endswith("hello\n")
        python(with_nodes(threads, *addresses))
        assert shell(export + etcdctl).split() == ["greeting", "hello", "OK"]
        shell(retention)
        assert re.fullmatch(r"greeting\t\d+\tgoodbye\nreport/token\t\d+\t\d+\n", shell("replog kv scan"))


@needs_etcd
def test_an_import_follows_etcd_until_it_is_interrupted():
    (command,) = [each for each in samples("docs/key-value.md", "sh") if "etcd import" in each]
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    etcd = (
        f"etcd --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
        f" --initial-advertise-peer-urls {peer} --initial-cluster default={peer} >etcd.log 2>&1"
    )
    put = f"ETCDCTL_API=3 etcdctl --endpoints {client} put"

    with started(etcd), up("replog up --nodes 1"):
        wait_until(f"{put} before 1")
        with started(command.replace("http://10.0.0.9:2379", f"{client} --follow")) as importer:
            read_until(importer, "written: 1 of 1")
            shell(f"{put} after 2")

        assert importer.returncode == 0
        assert shell("replog kv scan") == "after\t3\t2\nbefore\t2\t1\n"


def test_the_sql_service_serves_the_shell_the_driver_and_django():
    start, create, move, django_import, optimize = samples("docs/sql.md", "sh")
    with closing(sqlite3.connect("shop.db")) as shop:
        shop.executescript("CREATE TABLE items (name); INSERT INTO items VALUES ('tea')")
    shell("django-admin startproject site_of_the_guide . && python manage.py migrate")

    with up(start) as (addresses, _):

        def local(text):
            return re.sub(r"db(\d):7000", lambda found: addresses[int(found[1]) - 1], text)

        assert "hello" in shell(create)
        shell(move)
        assert python(local(sample("docs/sql.md", "lastrowid"))).startswith("(2, 'hello', ")
        count = "print(engine.connect().exec_driver_sql('SELECT count(*) FROM notes').scalar())"
        assert python(local(sample("docs/sql.md", "create_engine")) + count) == "2\n"
        with open("site_of_the_guide/settings.py", "a") as settings:
            settings.write(local(sample("docs/sql.md", "DATABASES")))
        assert "No migrations to apply" in shell(django_import + optimize + "python manage.py migrate")

    with closing(sqlite3.connect("copy.db")) as copy:
        assert copy.execute("SELECT name, text FROM items, notes").fetchall() == [("tea", "hello")]


def test_the_state_machine_is_served_and_passes_its_cluster_test():
    page = "docs/state-machines.md"
    Path("tickets.py").write_text(sample(page, "class Tickets"))
    Path("test_sale.py").write_text(sample(page, "replog_cluster"))
    client = sample(page, "ReplogClient")

    with up(samples(page, "sh")[0]) as (addresses, _):
        printed = python(with_nodes(client, *addresses))

    assert printed.splitlines() == re.findall(r"print\(.*\)  # (.*)", client)
    assert "1 passed" in shell("python -m pytest -q -p no:cacheprovider test_sale.py")


def test_the_example_store_answers_its_http_calls():
    shutil.copytree(ROOT / "examples" / "lmdb_store", ".", dirs_exist_ok=True)
    (calls,) = [each for each in samples("docs/state-machines.md", "sh") if "curl" in each]
    calls = calls.replace(".replog/client", "data/certificates/client")

    with up("replog up store:Store --port 7001") as (addresses, _):
        printed = shell(re.sub(r"127\.0\.0\.1:700(\d)", lambda found: addresses[int(found[1]) - 1], calls))

    assert '{"value":"ann","revision":1}' in printed


def test_a_client_certificate_works_until_it_is_revoked(monkeypatch):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    issue, serve, client, curl, bundle, renew, rotate, revoke = (
        each.replace("10.0.0.1:7000", address)
        .replace("10.0.0.1", "127.0.0.1")
        .replace("/etc/replog/certificates", "data/certificates/n1")
        for each in samples("docs/security.md", "sh")
    )
    settings = {"NODE_ID": "n1", "DATA_DIR": "n1", "BIND_ADDRESS": address, "INITIAL_MEMBERS": f"n1={address}"}
    scrape = curl.strip() + " --fail"
    shell(issue)

    with started("env " + " ".join(f"REPLOG_{name}={value}" for name, value in settings.items()) + f" {serve}"):
        shell(client + "cp -r data/certificates/anna .")
        wait_until(scrape)
        assert "replog_has_leader" in shell(curl)
        shell(bundle.strip() + " -passout pass:secret && test -s anna.p12")

        old_authority = Path("anna/ca.crt").read_text().strip()
        shell(renew + (rotate + "cp -r data/certificates/anna .\n") * 3)
        assert old_authority not in Path("anna/ca.crt").read_text()
        wait_until(scrape)

        shell(revoke + "cp data/certificates/authority/revoked.txt data/certificates/n1")
        wait_until(f"! {scrape}")
