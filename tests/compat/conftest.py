import pytest

from tests.compat.releases import RELEASES, extract


@pytest.fixture(scope="session")
def latest_release(tmp_path_factory):
    """The files of the latest release. They have one path, so that a worker parses them once."""
    return extract(RELEASES[-1], tmp_path_factory.mktemp("released"))
