"""Memory limits are read from the setting and from fake cgroup files."""

import mmap
import sys

import pytest

from replog import NodeConfig
from replog.config import MIB
from replog.replica.memory import Memory
from replog.server.config_file import load
from replog.system import memory
from replog.system.memory import MemoryMeter

pytestmark = [pytest.mark.platform, pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX paths")]


class Tree:
    def __init__(self, directory, version):
        self.directory, self.version, self.mount = directory, version, directory / "c group"

    def meter(self, own, root="/", limit_bytes=0):
        point = str(self.mount).replace(" ", r"\040")
        kind = "cgroup2 cgroup2 rw" if self.version == 2 else "cgroup cgroup rw,memory"
        mounts = f"1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:2 {root} {point} rw shared:1 - {kind}\n"
        (self.directory / "mountinfo").write_text(mounts)
        (self.directory / "cgroup").write_text(
            f"0::{own}\n" if self.version == 2 else f"4:memory:{own}\n1:cpu:/\n0::/\n"
        )
        return MemoryMeter(limit_bytes, reads_cgroups=True)

    def set(self, path, used, limit):
        """The page cache adds 300 bytes, and 10 of the used ones are in a tmpfs."""
        if self.version == 2:
            stat = f"anon {used - 10}\nfile 260\nshmem 10\nactive_file 100\ninactive_file 150\nslab_reclaimable 50"
            files = {"max": limit or "max", "current": used + 300, "stat": stat}
        else:
            stat = f"rss 1\ntotal_cache 310\ntotal_rss {used - 10}\ntotal_shmem 10"
            files = {"limit_in_bytes": limit or 2**63 - 4096, "stat": stat}
        (self.mount / path).mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (self.mount / path / f"memory.{name}").write_text(f"{text}\n")


@pytest.fixture(params=[1, 2])
def tree(request, tmp_path, monkeypatch):
    monkeypatch.setattr(memory, "PROCESS", tmp_path)
    return Tree(tmp_path, request.param)


def test_the_cgroup_that_leaves_the_least_applies_and_may_change(tree):
    tree.set("pod", 900, None)
    tree.set("pod/a:b", 100, None)
    tree.set("pod/sibling", 800, 801)
    meter = tree.meter("/pod/a:b")
    assert meter.measure() is None
    tree.set("pod/a:b", 100, 500)
    assert meter.measure() == (100, 500)
    tree.set("pod", 900, 1200)
    assert meter.measure() == (900, 1200)
    assert MemoryMeter(0, reads_cgroups=False).measure() is None


@pytest.mark.parametrize(
    ("own", "root", "is_found"),
    [("/", "/", True), ("/docker/1", "/docker/1", True), ("/a", "/b", False), ("/../a", "/", False)],
)
def test_a_container_sees_its_cgroup_at_the_mount_point(tree, own, root, is_found):
    tree.set("", 100, 500)
    assert tree.meter(own, root).measure() == ((100, 500) if is_found else None)


@pytest.mark.parametrize("stat", ["", "a b c", "total_rss many"])
def test_unreadable_cgroups_leave_the_setting(tree, stat):
    assert MemoryMeter(1, reads_cgroups=True).measure() is None
    tree.set("", 100, 500)
    (tree.mount / "memory.stat").write_text(stat)
    (tree.directory / "statm").write_text("90 30 10 1 0 50 0\n")
    assert tree.meter("/", limit_bytes=2**30).measure() == (20 * mmap.PAGESIZE, 2**30)


def test_only_a_server_observes_its_cgroup_by_default():
    environment = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data", "REPLOG_INSECURE": "true"}
    assert not NodeConfig(node_id="n1", data_dir="data").memory_limit_from_cgroup
    assert load(None, environment).node.memory_limit_from_cgroup
    node = load(
        None, environment | {"REPLOG_MEMORY_LIMIT_FROM_CGROUP": "false", "REPLOG_MEMORY_LIMIT_BYTES": "2GiB"}
    ).node
    assert (node.memory_limit_from_cgroup, node.memory_limit_bytes) == (False, 2**31)


@pytest.mark.parametrize(
    ("own_mib", "used_mib", "is_low"), [(100, 3600, False), (3500, 3600, True), (100, 3990, True), (100, 4200, True)]
)
def test_the_margin_in_a_shared_cgroup_depends_on_what_the_others_leave(tree, own_mib, used_mib, is_low):
    tree.set("", used_mib * MIB, 4000 * MIB)
    (tree.directory / "statm").write_text(f"0 {own_mib * MIB // mmap.PAGESIZE} 0 0 0 0 0\n")
    found = Memory(tree.meter("/"))
    assert (found.is_low, found.used_bytes) == (is_low, own_mib * MIB)


def test_the_memory_of_an_embedding_application_does_not_count_as_state():
    found = Memory(None)
    for used_mib, encoded_mib, decoded_mib in [(200, 0, 0), (200, 5, 5), (390, 1, 32), (260, 5, 60)]:
        found.used_bytes = used_mib << 20
        assert found.decoded_bytes(encoded_mib << 20) == decoded_mib << 20


def test_a_limit_that_is_not_in_the_usual_file_applies_too(tree):
    """It is an invisible ancestor's in version 1, and the throttling threshold in version 2."""
    tree.set("", 100, None)
    if tree.version == 2:
        (tree.mount / "memory.high").write_text("400\n")
    else:
        with (tree.mount / "memory.stat").open("a") as stat:
            stat.write("hierarchical_memory_limit 400\n")

    assert tree.meter("/").measure() == (100, 400)
