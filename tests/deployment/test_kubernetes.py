"""The Helm chart on a real kubelet. Needs root, Docker and the tools that `.ci/run` installs."""

import sys

import pytest

from replog import __version__
from tests import ROOT
from tests.containers import images
from tests.deployment.follow_the_guide import CHART, IMAGE
from tests.deployment.local_kubernetes import ISOLATED, PAUSE_IMAGE

pytestmark = [pytest.mark.containers, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    directory = tmp_path_factory.mktemp("images")
    base = images.base_images(directory).get("REPLOG_BASE_IMAGE", images.PULLED)
    (context := directory / "context").mkdir()
    images.build_context(context, images.python_version(base))
    image, earlier, archive = f"{IMAGE}:{__version__}", f"{IMAGE}:{images.EARLIER}", directory / "images.tar"
    options = (f"--build-arg=BASE_IMAGE={base}", "-f", "cluster/Dockerfile")
    images.run(*images.BUILD, image, *options, ".", directory=context, seconds=900)
    images.build_earlier(directory / "earlier", image, earlier)
    (pause := directory / "pause").mkdir()
    (pause / "Dockerfile").write_text(f'FROM {base}\nENTRYPOINT ["sleep", "infinity"]\n')
    images.run(*images.BUILD, PAUSE_IMAGE, str(pause), seconds=300)
    images.run("docker", "save", "--output", str(archive), image, earlier, PAUSE_IMAGE, seconds=300)
    images.run("docker", "image", "rm", earlier, image, PAUSE_IMAGE)
    return str(archive)


@pytest.mark.parametrize(
    "scenarios",
    [
        "installation upgrade_in_place",
        pytest.param("rotation disasters rendered operations", marks=pytest.mark.exhaustive),
    ],
)
def test_no_write_is_lost(scenarios, archive, tmp_path):
    images.extract_earlier(tmp_path / "earlier", CHART)
    command = (sys.executable, "-m", "tests.deployment.follow_the_guide", str(tmp_path), archive, *scenarios.split())

    printed = images.run(*ISOLATED, *command, seconds=2400, directory=ROOT)

    print(printed)
    assert "every node has all acknowledged writes" in printed
