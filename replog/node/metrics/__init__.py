"""Prometheus metrics: `definitions` lists them, and `collector` reads them on each scrape."""
