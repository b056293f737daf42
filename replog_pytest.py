"""The pytest plugin that provides the fixture `replog_cluster`.

It is outside the package, so that unrelated test runs do not import `replog`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from replog.testing import Cluster


@pytest.fixture
def replog_cluster() -> Iterator[Callable[..., Cluster]]:
    """A factory of clusters that stop with the test: ``cluster = replog_cluster(Flags)``.

    The arguments are those of `replog.testing.cluster`.
    """
    from replog.testing import cluster

    with ExitStack() as clusters:

        def start(application: Any, **options: Any) -> Cluster:
            return clusters.enter_context(cluster(application, **options))

        yield start
