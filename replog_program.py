"""The program `replog`, from its first moment: ctrl-C ends it silently, also while it imports.

It stands beside the package, as any module in it would first import all of `replog`.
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
    # Who has ctrl-C ignored, as nohup does, keeps that.
    is_ours = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_ours:
        # An exception could come out of any import, and some libraries would take it for theirs.
        signal.signal(signal.SIGINT, lambda *_: os._exit(_INTERRUPTED))
    if sys.platform != "win32" and sys.argv[1:2] == ["serve"]:
        # An early reload request stays pending until the node has installed its handler.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    # What is imported stays. To look for garbage in it, again and again, takes a fifth of the time.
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
