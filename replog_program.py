"""The entry point of `replog`. Ctrl-C exits without a traceback, even during imports.

It is outside the package, because importing a module of the package imports `replog` first.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from typing import Final, NoReturn

_INTERRUPTED: Final = 130


def main() -> NoReturn:
    """Run the command line of this process."""
    # Leave SIGINT alone if it is ignored, as in a shell's background job.
    is_ours = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_ours:
        # KeyboardInterrupt could arise in any import, where some libraries would swallow it.
        signal.signal(signal.SIGINT, lambda *_: os._exit(_INTERRUPTED))
    if sys.platform != "win32" and sys.argv[1:2] == ["serve"]:
        # An early reload request stays pending until the node has installed its handler.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    # Imports create little garbage, yet collections would take a fifth of the startup time.
    gc.disable()
    from replog.cli.main import run

    def imported() -> None:
        gc.freeze()
        gc.enable()
        if is_ours:
            signal.signal(signal.SIGINT, signal.default_int_handler)

    sys.exit(run(sys.argv[1:], imported=imported))


if __name__ == "__main__":
    main()
