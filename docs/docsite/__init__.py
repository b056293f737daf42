"""Build support for the documentation site (`zensical.toml`). Not part of the wheel."""
