"""The Helm chart on a real kubelet. Needs root, Docker and the tools that `.ci/run` installs."""

import sys

import pytest

from replog import __version__
from tests import ROOT
from tests.containers import images
from tests.deployment.follow_the_guide import IMAGE
from tests.deployment.local_kubernetes import ISOLATED, PAUSE_IMAGE

pytestmark = [pytest.mark.containers, pytest.mark.timeout(3600)]


def build_images(directory):
    base = images.base_images(directory).get("REPLOG_BASE_IMAGE", images.PULLED)
    (context := directory / "context").mkdir()
    images.build_context(context, images.python_version(base))
    image, archive = f"{IMAGE}:{__version__}", str(directory / "images.tar")
    build = ("env", "DOCKER_BUILDKIT=0", "docker", "build", "--network=none", "--tag")
    images.run(
        *build, image, f"--build-arg=BASE_IMAGE={base}", "-f", "cluster/Dockerfile", ".", directory=context, seconds=900
    )
    (pause := directory / "pause").mkdir()
    (pause / "Dockerfile").write_text(f'FROM {base}\nENTRYPOINT ["sleep", "infinity"]\n')
    images.run(*build, PAUSE_IMAGE, str(pause), seconds=300)
    images.run("docker", "save", "--output", archive, image, PAUSE_IMAGE, seconds=300)
    images.run("docker", "image", "rm", image, PAUSE_IMAGE)
    return archive


def test_no_write_is_lost_in_the_operations_of_the_deployment_guide(tmp_path):
    scenario = (sys.executable, "-m", "tests.deployment.follow_the_guide", str(tmp_path), build_images(tmp_path))

    printed = images.run(*ISOLATED, *scenario, seconds=2400, directory=ROOT)

    print(printed)
    assert "every node has all acknowledged writes" in printed
