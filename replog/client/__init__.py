"""The asyncio clients: `ReplogClient` for commands and queries, `AdminClient` for operations."""

from replog.client.admin import AdminClient
from replog.client.client import ReplogClient
from replog.client.requests import Consistency, Result

__all__ = ["AdminClient", "Consistency", "ReplogClient", "Result"]
