"""Serves the port of a service that speaks its own protocol (`replog.service.HasPort`)."""
