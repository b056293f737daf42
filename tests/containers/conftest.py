"""The containers of the compose file, for all tests.

Skipped, with the reason, where there is no engine, or no image to begin with.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.containers import images
from tests.containers.compose import NODES, Compose


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory) -> Compose:
    """A project whose image exists."""
    missing = images.engine_missing()
    if missing:
        pytest.skip(missing)
    workdir = tmp_path_factory.mktemp("containers")
    try:
        settings = images.base_images(workdir)
    except images.NoImage as reason:
        pytest.skip(str(reason))
    context = workdir / "context"
    context.mkdir()
    images.build_context(context, images.python_version(settings.get("REPLOG_BASE_IMAGE", images.PULLED)))
    project = Compose(context, settings)
    project("build", "certificates", seconds=600)  # its image is that of the nodes
    return project


@pytest.fixture(scope="session")
def compose(built: Compose) -> Iterator[Compose]:
    """The three nodes, healthy at first. Each test leaves them so."""
    try:
        built("up", "--detach", "--no-build")
        built.wait_healthy(*NODES)
        yield built
    finally:
        built.remove()
