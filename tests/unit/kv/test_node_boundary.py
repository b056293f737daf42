"""The key-value store uses a node only through its public methods and `FrontEndContext`."""

import ast

from replog import ClusterConfig, Node, NodeConfig
from replog.kv import KeyValueStore
from replog.node.front_end_context import FrontEndContext
from tests import ROOT


def foreign_attributes(source):
    """The names of the attributes that `source` takes from any object but `self`."""
    for each in ast.walk(ast.parse(source)):
        if isinstance(each, ast.Attribute) and ast.unparse(each.value) != "self":
            yield each.attr


def test_the_store_uses_no_private_attribute_of_a_node(tmp_path):
    config = NodeConfig(node_id="n1", data_dir=str(tmp_path), bind_address="127.0.0.1:0")
    node = Node(ClusterConfig(cluster_id="test"), config, KeyValueStore())
    names = {*dir(node), *dir(FrontEndContext(node))}
    private = {name for name in names if name.startswith("_") and not name.startswith("__")}
    private.remove("_replog_expect")  # the store's client calls it on a `ReplogClient`, which has it too
    assert {*foreign_attributes("self.node._group, context._replica, self._stop")} & private == {
        "_group",
        "_replica",
    }

    used = {
        (path.relative_to(ROOT).as_posix(), name)
        for path in (ROOT / "replog" / "kv").rglob("*.py")
        for name in foreign_attributes(path.read_text(encoding="utf-8"))
        if name in private
    }

    assert used == set()
