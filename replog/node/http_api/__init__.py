"""replog's own HTTP API, which is served below `/v1/` on the client address."""
