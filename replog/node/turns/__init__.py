"""Former location of `replog.node.driver`."""
