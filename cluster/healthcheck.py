"""Deprecated: the health check of older compose files. Use `replog.server.healthcheck`."""

import sys

from replog.server.healthcheck import main

if __name__ == "__main__":
    print("warning: cluster.healthcheck is deprecated: use replog.server.healthcheck", file=sys.stderr)
    sys.exit(main())
