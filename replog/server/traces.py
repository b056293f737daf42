"""Exports the spans of a node process over OTLP/HTTP."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from replog.errors import ConfigError
from replog.server.config_file import Configuration
from replog.text.loggers import named_logger
from replog.tracing import spans

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

logger = named_logger("replog.server")

_EXPORT_SECONDS_MAX: Final = 3
"""An unreachable collector delays shutdown by this much."""


def check_installed(configuration: Configuration) -> None:
    """Raise `ConfigError` if traces are configured, but their packages are missing."""
    endpoint = configuration.process.otlp_endpoint
    if endpoint and not _is_installed():
        raise ConfigError("otlp_endpoint", endpoint, spans.NEEDS_EXTRA)


def _is_installed() -> bool:
    try:
        return find_spec("opentelemetry.exporter.otlp.proto.http") is not None
    except ImportError:
        return False


def _variable(name: str) -> str:
    return os.environ.get(f"OTEL_{name}", "").strip().lower()


def _exporter_variable(name: str) -> str:
    return _variable(f"EXPORTER_OTLP_TRACES_{name}") or _variable(f"EXPORTER_OTLP_{name}")


def _is_enabled_by_variables() -> bool:
    """A platform may set them for all processes, so they never stop a node from starting."""
    if not _exporter_variable("ENDPOINT") or "otlp" not in (_variable("TRACES_EXPORTER") or "otlp"):
        return False
    if _exporter_variable("PROTOCOL") == "grpc":
        logger.warning("not exporting traces: the OTLP protocol is set to grpc, but only http/protobuf is supported")
        return False
    if not _is_installed():
        logger.warning("ignoring the OTLP endpoint in the environment: %s", spans.NEEDS_EXTRA)
        return False
    return True


@contextmanager
def exporting_traces(configuration: Configuration) -> Iterator[None]:
    """Trace requests if a setting or a variable names a collector. Raises `ConfigError`."""
    check_installed(configuration)
    process = configuration.process
    with ExitStack() as stack:
        if _variable("SDK_DISABLED") != "true" and (process.otlp_endpoint or _is_enabled_by_variables()):
            try:
                provider = _provider(configuration)
            except ValueError as error:
                logger.warning("not exporting traces: an OTEL_* variable is invalid: %s", error)
            else:
                stack.callback(provider.shutdown)
                stack.callback(spans.disable)
                spans.enable(
                    provider, sample_percent=100 if _variable("TRACES_SAMPLER") else process.trace_sample_percent
                )
        yield


def _provider(configuration: Configuration) -> TracerProvider:
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    url = urlsplit(configuration.process.otlp_endpoint)
    if url.netloc and not url.path.strip("/"):
        url = url._replace(path="/v1/traces")
    service = {
        "service.name": "replog",
        "service.namespace": configuration.cluster.cluster_id,
        "service.instance.id": configuration.node.node_id,
    }
    resource = Resource.create(service).merge(OTELResourceDetector().detect())
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    timeout = None if _exporter_variable("TIMEOUT") else _EXPORT_SECONDS_MAX
    # For None, the exporter reads its variables.
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(url.geturl() or None, timeout=timeout)))
    return provider
