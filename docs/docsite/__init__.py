"""Build support for the documentation site (`mkdocs.yml`). Not part of the wheel."""
