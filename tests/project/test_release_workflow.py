"""The shell steps of the release workflow, outside GitHub."""

import os
import re
import shutil
import subprocess

import pytest
import yaml

from tests import ROOT

VALUES = "cluster/helm/replog/values.yaml"
GITHUB = {"GITHUB_SERVER_URL": "https://example.com", "GITHUB_REPOSITORY": "Owner/replog", "GITHUB_REF_NAME": "v1.2.3"}


def run_step(containing, directory, fakes=""):
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"].values()
    (script,) = [step["run"] for job in jobs for step in job.get("steps", ()) if containing in step.get("run", "")]
    environment = {"PATH": os.environ["PATH"], **GITHUB}
    return subprocess.check_output(
        ["bash", "-ec", fakes + script], cwd=directory, env=environment, text=True, timeout=60
    )


def test_the_published_readme_and_chart_need_no_clone(tmp_path):
    (tmp_path / VALUES).parent.mkdir(parents=True)
    for name in (VALUES, "README.md"):
        shutil.copy(ROOT / name, tmp_path / name)

    run_step("README.md", tmp_path)

    links = re.findall(r"\]\((.*?)\)", (tmp_path / "README.md").read_text())
    assert all(link.startswith(("https://", "#")) for link in links)
    assert "https://example.com/Owner/replog/blob/v1.2.3/LICENSE" in links
    assert "https://example.com/Owner/replog/raw/v1.2.3/docs/images/demo.svg" in links
    assert yaml.safe_load((tmp_path / VALUES).read_text())["image"]["repository"] == "ghcr.io/owner/replog"


@pytest.mark.parametrize(("failing", "used"), [("view", "create"), ("create", "upload")])
def test_the_files_are_published_whether_or_not_the_release_exists(failing, used, tmp_path):
    printed = run_step("gh release", tmp_path, f'gh() {{ [ "$2" != {failing} ] && echo "$*"; }}\n')

    assert re.fullmatch(rf"release {used} v1.2.3 .* dist/python/\* dist/chart/\*\n", printed)
