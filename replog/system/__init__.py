"""Operating system interfaces: system calls, file permissions and ownership, signals.

`platform` is the module for this system, `posix` or `windows`. Both define the same names, and no
other module asks which one it runs on.
"""

import sys

if sys.platform == "win32":
    from replog.system import windows as platform
else:
    from replog.system import posix as platform

__all__ = ["platform"]
