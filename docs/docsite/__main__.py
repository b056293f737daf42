"""`python -m docs.docsite` rewrites the generated sections of the pages in `docs/reference`, and
the list of settings for Compose.
"""

import os

from cluster.tools import compose_settings

from . import reference

os.environ.update(COLUMNS="100", PYTHON_COLORS="0")  # for the help texts of argparse
for page in sorted((reference.ROOT / "docs" / "reference").glob("*.md")):
    page.write_text(reference.expand(page.read_text(encoding="utf-8")), encoding="utf-8")
compose_settings.FILE.write_text(compose_settings.render(), encoding="utf-8")
