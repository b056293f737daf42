"""Exports the spans of a node process over OTLP/HTTP."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Final
from urllib.parse import urlsplit

from replog.errors import ConfigError
from replog.server.config_file import Configuration
from replog.tracing import spans

_EXPORT_SECONDS_MAX: Final = 3
"""An unreachable collector delays shutdown by this much."""


def check_installed(configuration: Configuration) -> None:
    """Raise `ConfigError` if traces are configured, but their packages are missing."""
    endpoint = configuration.process.otlp_endpoint
    try:
        is_usable = not endpoint or find_spec("opentelemetry.exporter.otlp.proto.http") is not None
    except ImportError:
        is_usable = False
    if not is_usable:
        raise ConfigError("otlp_endpoint", endpoint, spans.NEEDS_EXTRA)


@contextmanager
def exporting_traces(configuration: Configuration) -> Iterator[None]:
    """Trace requests if `otlp_endpoint` is set. Raises `ConfigError`."""
    process = configuration.process
    if not process.otlp_endpoint:
        yield
        return
    check_installed(configuration)
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    url = urlsplit(process.otlp_endpoint)
    if not url.path.strip("/"):
        url = url._replace(path="/v1/traces")
    service = {
        "service.name": "replog",
        "service.namespace": configuration.cluster.cluster_id,
        "service.instance.id": configuration.node.node_id,
    }
    provider = TracerProvider(resource=Resource.create(service), shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(url.geturl(), timeout=_EXPORT_SECONDS_MAX)))
    spans.enable(provider, sample_percent=process.trace_sample_percent)
    try:
        yield
    finally:
        spans.disable()
        provider.shutdown()
