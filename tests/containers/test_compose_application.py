"""A class in a checkout of replog, from its first start to a restore, while a web client writes."""

import json
import re
import shutil
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from replog.server.local import free_ports
from tests import ROOT
from tests.containers import images
from tests.containers.compose import NODES, Compose, wait_for
from tests.containers.guide import CHECKOUT_GUIDE, DEPLOYMENT_REFERENCE, commands

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

IMAGE = "replog-node:application"


def fetch(url, method="GET"):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, method=method), timeout=120) as response:
            return response.read().decode()
    except OSError as error:
        raise AssertionError(f"{url}: {error}") from error


def in_checkout(heading, replacements=None):
    """Commands of docs/compose.md, changed as cluster/README.md says for a checkout."""
    block = commands("compose", heading, replacements).replace("~/visits-backup.key", "backup.key")
    return block.replace("replog compose", "cluster/compose.sh").replace("replog.env", ".env")


@contextmanager
def traffic(url):
    """Posts to a new page throughout the block. Every call must succeed, and count once."""
    done = threading.Event()

    def visit():
        counts = []
        while not done.wait(0.1):
            counts.append(json.loads(fetch(url, "POST"))["visits"])
        return counts

    with ThreadPoolExecutor(1) as pool:
        visiting = pool.submit(visit)
        try:
            yield
        finally:
            done.set()
    counts = visiting.result()
    assert counts == list(range(1, max(len(counts), 10) + 1))


@pytest.fixture
def project(built, tmp_path_factory):
    directory = shutil.copytree(built.directory, tmp_path_factory.mktemp("application"), dirs_exist_ok=True)
    shutil.copytree(ROOT / "examples/compose", directory / "examples/compose")
    base = built.settings.get("REPLOG_BASE_IMAGE", images.PULLED)
    images.run(
        *(sys.executable, "-m", "pip", "download", "--quiet", "--only-binary", ":all:"),
        *("--python-version", images.python_version(base), "--dest", str(directory / "cluster/wheels")),
        *("-r", str(directory / "examples/compose/requirements.txt")),
    )
    ports = dict(zip(("WEB_PORT", "REPLOG_PAGE_PORT"), map(str, free_ports(2)), strict=True))
    project = Compose(directory, built.settings | ports | {"REPLOG_IMAGE": IMAGE})
    yield project
    print(project("logs", "--tail", "20"))
    project.remove()
    images.succeeds("docker", "image", "rm", IMAGE)


def test_from_a_class_to_a_restore(project, tmp_path):
    def follow(heading, replacements=None):
        return project.shell(in_checkout(heading, replacements))

    def started():
        return [project.container(node)["StartedAt"] for node in NODES]

    web = f"http://127.0.0.1:{project.settings['WEB_PORT']}"
    files = {"app/compose.yml": "app/compose.yml:docker-compose.override.yml"}
    project.shell(commands(CHECKOUT_GUIDE, "Your class in a checkout", files))
    project.wait_healthy(*NODES)
    wait_for(lambda: fetch(web))
    fetch(f"{web}/Hello%20World", "POST")
    assert json.loads(fetch(web)) == {"hello-world": 1}
    assert project.inside("web", "id", "-u") == "10002"
    check_the_page(project)

    with traffic(f"{web}/backup"):
        follow("Turn on an encrypted backup")
    wait_for(lambda: project.replog("node1", "status"), lambda status: "encrypted" in status)
    with pytest.raises(AssertionError, match="identity"):
        project.shell("cluster/compose.sh restore /backups")

    before = started()
    with pytest.raises(AssertionError, match=r"(?s)REPLOG_TICK_MS.*no node was changed"):
        project.shell("REPLOG_TICK_MS=soon cluster/compose.sh upgrade --no-build")
    assert started() == before

    source = project.directory / "app/visits.py"
    source.write_text(source.read_text().replace("slugify(title)", 'slugify(title, stopwords=["the"])'))
    project.shell(commands(CHECKOUT_GUIDE, "Upgrading"))  # its only web container restarts too
    assert "stopwords" in project.inside("web", "cat", "visits.py")
    assert json.loads(fetch(f"{web}/The%20Hello%20World", "POST")) == {"visits": 2}
    before = started()
    project("up", "--detach", "--no-build")
    assert started() == before  # the script has left nothing to change

    kept = wait_for(lambda: fetch(web))
    moment = datetime.now(UTC).isoformat()
    dry_run = f"cluster/compose.sh restore /backups --identity backup.key --dry-run --to-time {moment}"
    assert project.replog("node1", "status")  # the backup's times can be slightly late
    fetch(f"{web}/mistake", "POST")
    wait_for(lambda: project.shell(dry_run))
    wait_for(lambda: follow("Find the mistake"), lambda found: "Visits.add(" in found)
    follow("Restore the backup", {"2026-03-01T14:30:00Z": moment})
    assert wait_for(lambda: fetch(web)) == kept

    with traffic(f"{web}/replacement"):
        project.shell(commands(DEPLOYMENT_REFERENCE, "Replacing a node's data"))
        project.wait_healthy("node3")
        wait_for(lambda: project.replog("node3", "status"), lambda status: "failures tolerated now: 1" in status)
    check_a_new_host(project, web, tmp_path / "offsite")


def check_a_new_host(project, web, copy):
    fetch(f"{web}/last-visit", "POST")
    kept = fetch(web)
    search = in_checkout("Find the mistake", {"mistake": "last-visit"})
    wait_for(lambda: project.shell(search), lambda found: "Visits.add(" in found)
    offsite = {"/mnt/offsite/replog": str(copy)}
    project.shell(commands(DEPLOYMENT_REFERENCE, "Copying the backups", offsite))
    project("stop")
    project("run", "--rm", "-T", "certificates", "rm -r /backups/*")
    project("down", "--volumes")

    with_key = {"replog compose restore /backups": "cluster/compose.sh restore /backups --identity backup.key"}
    project.shell(commands(DEPLOYMENT_REFERENCE, "Restoring on a new host", offsite | with_key))

    assert wait_for(lambda: fetch(web)) == kept


def check_the_page(project):
    with project.background("cluster/compose.sh", "page") as page:
        try:
            url = next(found[0] for line in page.stdout if (found := re.search(r"http://\S+", line)))
            assert 'href="metrics"' in wait_for(lambda: fetch(url))
            assert "replog_" in fetch(f"{url}metrics")
            with pytest.raises(AssertionError, match="403"):
                fetch(url.rsplit("/", 2)[0] + "/status")
        finally:
            labels = (f"project={project.name}", "service=status-page")
            filters = [f"--filter=label=com.docker.compose.{label}" for label in labels]
            subprocess.run(["docker", "kill", "--signal=INT", *images.run("docker", "ps", "-q", *filters).split()])
