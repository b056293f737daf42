"""Every place that states the version agrees with `replog/version.py`."""

import re

import yaml

import replog
from replog.cluster_version import NEWEST_VERSION
from tests import ROOT
from tests.compat.releases import RELEASES


def test_the_chart_and_its_guide_use_this_version():
    chart = yaml.safe_load((ROOT / "cluster/helm/replog/Chart.yaml").read_text())
    tags = re.findall(r"/replog:([\w.-]+)", (ROOT / "docs/deployment.md").read_text())

    assert tags
    assert {chart["version"], chart["appVersion"], *tags} == {replog.__version__}


def test_the_changelog_begins_with_this_version():
    assert re.search(r"(?m)^## (\S+)", (ROOT / "CHANGELOG.md").read_text())[1] == replog.__version__


def test_only_the_table_of_formats_names_releases_by_commit():
    for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")):
        text = re.sub(r"(?m)^\| \d \| commits? .*", "", page.read_text(encoding="utf-8"))
        assert not [commit for commit in RELEASES if commit[:7] in text], page


def test_a_node_reports_it():
    with replog.testing.cluster(replog.objects.Counter, size=1) as cluster:
        (node,) = cluster.nodes.values()

        assert node.status().replog_version == replog.__version__
        assert node.registry.get_sample_value("replog_build_info", {"version": replog.__version__}) == 1


def test_the_leader_logs_a_rise_of_the_cluster_version_once(caplog):
    with caplog.at_level("INFO", "replog"), replog.testing.cluster(replog.objects.Counter) as cluster:
        cluster.advance(5)

    assert caplog.text.count(f"switching to cluster version {NEWEST_VERSION}") == 1
