"""Former location of `replog.node.driver.owner`."""

from replog.node.driver.owner import Observer

__all__ = ["Observer"]
