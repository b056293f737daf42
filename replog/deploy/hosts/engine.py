"""A Docker daemon, on a host or on the operator's machine, and the streams between two of them."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Final, TypeVar

from replog.deploy.host import Failure

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")
BRIEFLY: Final = ("run", "--rm", "--interactive", "--pull=never", "--log-driver=none", "--no-healthcheck")
"""Runs a container for one job. Its output can hold keys, so the daemon must not log it."""


def _failure(place: str, errors: bytes) -> Failure:
    """Docker wraps an error of ssh, which exits with 255, in a made-up URL and unrelated advice."""
    said = errors.decode(errors="replace").strip()
    if lost := re.search(r"exit status 255.*stderr=([^\r\n]*)", said):
        said = f"the connection is lost: {lost[1]}".removesuffix(": ")
    return Failure(f"{place}: {said}")


class Engine:
    def __init__(self, name: str, environment: Mapping[str, str]) -> None:
        """`environment` selects the daemon. Raises `Failure` if none responds."""
        self.name = name
        self.environment = environment
        try:
            info = json.loads(self.docker("info", "--format", "{{json .}}"))
        except ValueError:
            raise Failure(f"{name}: `docker info` has printed no JSON") from None
        if not info.get("ID") and not info.get("ServerVersion"):  # some versions exit with 0 all the same
            raise Failure(f"{name}: {'; '.join(info.get('ServerErrors') or ['Docker does not respond'])}")
        self.platform = f"{info['OSType']}/{info['Architecture']}"
        self.keeps_layer_files = "io.containerd.snapshotter" in str(info.get("DriverStatus"))
        """containerd's image store cannot export an image whose layers it got in another form."""
        # Machines that were cloned from one disk have the same id, but other names.
        self.identity = (info["ID"], info["Name"])

    def docker(self, *arguments: str, given: bytes = b"") -> str:
        """Return the output of a command. Raises `Failure` with its errors."""
        return self.output(*arguments, given=given).decode(errors="replace").strip()

    def output(self, *arguments: str, given: bytes = b"") -> bytes:
        command = ("docker", *arguments)
        try:
            done = subprocess.run(command, input=given, capture_output=True, env=self.environment, check=False)
        except FileNotFoundError:
            raise Failure("docker is not installed on this machine") from None
        if done.returncode:
            raise _failure(self.name, done.stderr)
        return done.stdout

    def attempt(self, *arguments: str) -> None:
        """Run a command whose failure does no harm."""
        with suppress(Failure):
            self.docker(*arguments)

    def image_id(self, name: str) -> str:
        """Return the id of an image; empty if the daemon lacks it."""
        return self.docker("image", "ls", "--quiet", "--no-trunc", name)

    def stream(self, *arguments: str) -> Stream:
        return Stream(self.name, ("docker", *arguments), self.environment)


class Stream:
    """A program that sends or receives binary data, such as an image or a tar archive."""

    def __init__(self, place: str, command: Sequence[str], environment: Mapping[str, str] | None = None) -> None:
        self._place, self._command, self._environment = place, command, environment

    @contextmanager
    def _running(self, stdin: int | IO[bytes], stdout: int) -> Iterator[subprocess.Popen[bytes]]:
        with tempfile.TemporaryFile() as errors:
            process = subprocess.Popen(self._command, stdin=stdin, stdout=stdout, stderr=errors, env=self._environment)
            try:
                yield process
                if process.stdin is not None:
                    process.stdin.close()
                if process.stdout is not None:
                    process.stdout.read()
                process.wait()
            except BrokenPipeError:
                if process.wait() == 0:
                    raise
            finally:
                process.kill()
                for pipe in filter(None, (process.stdin, process.stdout)):
                    with suppress(OSError):
                        pipe.close()
                process.wait()
            if process.returncode:
                errors.seek(0)
                raise _failure(self._place, errors.read())

    @contextmanager
    def reading(self) -> Iterator[IO[bytes]]:
        """Yield the program's output. Raises `Failure` at the end if the program has failed."""
        with self._running(subprocess.DEVNULL, subprocess.PIPE) as process:
            assert process.stdout is not None
            yield process.stdout

    @contextmanager
    def writing(self) -> Iterator[IO[bytes]]:
        """Yield the program's input. Raises `Failure` at the end if the program has failed."""
        with self._running(subprocess.PIPE, subprocess.DEVNULL) as process:
            assert process.stdin is not None
            yield process.stdin

    @contextmanager
    def held(self) -> Iterator[str]:
        """Yield the program's first line, and end it afterwards by closing its input.

        The input also closes if this process dies, so such a container is never left behind.
        Raises `Failure` if the program ends without a line.
        """
        with ExitStack() as running:
            process = running.enter_context(self._running(subprocess.PIPE, subprocess.PIPE))
            assert process.stdout is not None
            if not (line := process.stdout.readline()):
                running.close()
                raise Failure(f"{self._place}: a container has ended without output")
            try:
                yield line.decode(errors="replace").strip()
            finally:
                with suppress(Failure):  # its host may have been replaced meanwhile
                    running.close()

    def pipe_to(self, target: Stream) -> None:
        with self.reading() as output, target._running(output, subprocess.DEVNULL):
            pass


def for_each(keys: Iterable[_Key], work: Callable[[_Key], _Value]) -> dict[_Key, _Value]:
    """Work on all hosts at once. Raises one `Failure` that names every problem."""
    with ThreadPoolExecutor(max_workers=8) as pool:
        futures = {key: pool.submit(work, key) for key in keys}
    if failures := [str(error) for future in futures.values() if isinstance(error := future.exception(), Failure)]:
        raise Failure("\n".join(filter(None, failures)))
    return {key: future.result() for key, future in futures.items()}
