"""Keeps an application's metrics from spoiling those of its node."""

from __future__ import annotations

from collections.abc import Container, Iterable
from functools import partial

from prometheus_client import generate_latest
from prometheus_client.metrics_core import Metric

from replog.node.attachment.containment import attempt
from replog.replica.application.failures import Failures


def usable(families: Iterable[Metric], taken: Container[str], failures: Failures, hook: str) -> list[Metric]:
    """Omit the families that would fail the whole scrape, or whose name the node has `taken`."""
    return [each for each in families if attempt(failures, hook, partial(_check, each, taken), False)]


def _check(family: Metric, taken: Container[str]) -> bool:
    if family.name in taken:
        raise ValueError(f"the node has a metric named {family.name}; choose another name")
    generate_latest(_OneFamily(family))
    return True


class _OneFamily:
    def __init__(self, family: Metric) -> None:
        self._family = family

    def collect(self) -> list[Metric]:
        return [self._family]
