"""The container image is made of pinned packages; the list has all that replog needs."""

from __future__ import annotations

import re
import tomllib

from packaging.requirements import Requirement

from tests import ROOT


def test_the_image_has_a_version_of_each_dependency_that_will_do() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    extras = project["project"]["optional-dependencies"]
    for name, needed in (
        ("image", [*project["project"]["dependencies"], *extras["speed"], *extras["s3"]]),
        ("build", project["build-system"]["requires"]),
    ):
        text = (ROOT / "cluster" / "requirements" / f"{name}.txt").read_text(encoding="utf-8")
        pinned = dict(re.findall(r"^([\w-]+)==([\w.]+)", text, re.MULTILINE))
        wrong = [each for each in map(Requirement, needed) if pinned.get(each.name, "0") not in each.specifier]
        assert wrong == [], "see cluster/requirements/README.md"
