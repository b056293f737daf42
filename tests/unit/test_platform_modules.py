"""Only one platform module runs here, so this checks that the other has what its callers use."""

import re

from replog.system import posix, windows
from tests import ROOT


def test_both_platform_modules_define_every_name_that_is_used():
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "replog").rglob("*.py"))
    callers = [text for text in sources if re.search(r"^from replog\.system import .*\bplatform\b", text, re.MULTILINE)]
    used = {name for text in callers for name in re.findall(r"(?<![\w.])platform\.(\w+)", text)}

    assert "pwrite" in used
    assert used - set(vars(posix)) == used - set(vars(windows)) == set()
