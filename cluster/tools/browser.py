"""A headless browser: Debian's ``chromium``, driven by its DevTools protocol.

The messages are JSON over two pipes, which needs no port and no package.
https://chromedevtools.github.io/devtools-protocol
"""

from __future__ import annotations

import json
import os
import select
import shutil
import subprocess
import tempfile
import time
from base64 import b64decode
from types import TracebackType
from typing import Any, Final, Self

PROGRAM: Final = "chromium"
_ANSWER_SECONDS_MAX: Final = 30.0
_END_SECONDS_MAX: Final = 10.0


class Browser:
    """One tab. Use it as ``with Browser() as browser``."""

    def __init__(self, *, width: int = 1100, height: int = 900, is_dark: bool = False) -> None:
        """The size of the page, in pixels."""
        self._width, self._height, self._is_dark = width, height, is_dark
        self._profile = tempfile.TemporaryDirectory(prefix="replog-browser-", ignore_cleanup_errors=True)
        self._process: subprocess.Popen[bytes] | None = None
        self._commands = self._answers = -1
        """Our ends of the pipes."""
        self._received = b""
        self._asked = 0
        self._session = ""

    def __enter__(self) -> Self:
        its_commands, self._commands = os.pipe()
        self._answers, its_answers = os.pipe()
        command = [
            *("bash", "-c", f'exec "$@" 3<&{its_commands} 4>&{its_answers}', "bash", PROGRAM),
            *("--headless=new", "--remote-debugging-pipe", f"--user-data-dir={self._profile.name}"),
            *("--no-first-run", "--disable-gpu", "--disable-dev-shm-usage", "--disable-background-networking"),
            *(("--no-sandbox",) if os.geteuid() == 0 else ()),  # it refuses to run as root with one
        ]
        self._process = subprocess.Popen(
            command,
            pass_fds=(its_commands, its_answers),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(its_commands)
        os.close(its_answers)
        try:
            target = self._ask("Target.createTarget", url="about:blank")["targetId"]
            self._session = self._ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
            self.resize(self._width, self._height)
            self._ask("Emulation.setScrollbarsHidden", hidden=True)
            scheme = {"name": "prefers-color-scheme", "value": "dark" if self._is_dark else "light"}
            self._ask("Emulation.setEmulatedMedia", features=[scheme])
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end()

    def resize(self, width: int, height: int) -> None:
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self._ask("Emulation.setDeviceMetricsOverride", **size)

    def open(self, url: str) -> None:
        """Raises `OSError` if the page cannot be loaded."""
        answer = self._ask("Page.navigate", url=url)
        if answer.get("errorText"):
            raise ConnectionError(f"{url}: {answer['errorText']}")

    def evaluate(self, expression: str) -> Any:
        """Evaluate a JavaScript expression in the page, awaiting it if it is a promise."""
        answer = self._ask("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in answer:
            raise ValueError(f"{expression}: {answer['exceptionDetails']}")
        return answer["result"].get("value")

    def text(self) -> str:
        """The visible text of the page."""
        return str(self.evaluate("document.body ? document.body.innerText : ''"))

    def picture(self) -> bytes:
        """A PNG screenshot of the window."""
        return b64decode(self._ask("Page.captureScreenshot", format="png")["data"])

    def _ask(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._asked += 1
        message = {"id": self._asked, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        until = time.monotonic() + _ANSWER_SECONDS_MAX
        while True:
            answer = self._next_message(until, method)
            if answer.get("id") == self._asked:
                if "error" in answer:
                    raise ValueError(f"{method}: {answer['error']}")
                return dict(answer["result"])

    def _next_message(self, until: float, method: str) -> dict[str, Any]:
        while b"\0" not in self._received:
            if not select.select([self._answers], [], [], max(0.0, until - time.monotonic()))[0]:
                raise TimeoutError(f"{PROGRAM} did not respond to {method} within {_ANSWER_SECONDS_MAX:g} s")
            data = os.read(self._answers, 1024 * 1024)
            if not data:
                raise ConnectionError(f"{PROGRAM} has ended")
            self._received += data
        message, _, self._received = self._received.partition(b"\0")
        return dict(json.loads(message))

    def _end(self) -> None:
        assert self._process is not None
        os.close(self._commands)  # which ends it
        os.close(self._answers)
        try:
            self._process.wait(_END_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._profile.cleanup()


def is_installed() -> bool:
    return shutil.which(PROGRAM) is not None
