"""OpenTelemetry spans for requests. They need `replog[otel]`, and are off until `enable`."""

from replog.tracing.spans import disable, enable

__all__ = ["disable", "enable"]
