"""A Docker daemon, on a host or on the operator's machine, and the streams between two of them."""

from __future__ import annotations

import json
import os
import queue
import re
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Final, TypeVar

from replog.deploy.host import Failure

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")
BRIEFLY: Final = ("run", "--rm", "--interactive", "--pull=never", "--log-driver=none", "--no-healthcheck")
"""Runs a container for one job. Its output can hold keys, so the daemon must not log it."""
_QUERIES: Final = ("container", "image", "info", "ps", "volume")
_ANSWER_SECONDS: Final = 60
"""A daemon hangs if its disk does. This bounds the commands whose work does not depend on data."""


class HostFailure(Failure):
    """Some hosts have failed at what all were asked, so the command may work without them."""


def _failure(place: str, errors: bytes) -> Failure:
    """Docker wraps an error of ssh, which exits with 255, in a made-up URL and unrelated advice."""
    said = errors.decode(errors="replace").strip()
    if lost := re.search(r"exit status 255.*stderr=([^\r\n]*)", said):
        said = f"the connection is lost: {lost[1]}".removesuffix(": ")
    return Failure(f"{place}: {said}")


def run_docker(
    place: str, environment: Mapping[str, str] | None, arguments: Sequence[str], given: bytes = b""
) -> bytes:
    """Return the output of a command. Raises `Failure` with its errors, which names `place`."""
    command, seconds = ("docker", *arguments), _ANSWER_SECONDS if arguments[0] in _QUERIES else None
    try:
        done = subprocess.run(command, input=given, capture_output=True, env=environment, timeout=seconds, check=False)
    except subprocess.TimeoutExpired:
        raise Failure(f"{place}: Docker has not responded for {seconds} s") from None
    except FileNotFoundError:
        raise Failure("docker is not installed on this machine") from None
    if done.returncode:
        raise _failure(place, done.stderr)
    return done.stdout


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
        return run_docker(self.name, self.environment, arguments, given)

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
    def _after_first_line(self) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
        with ExitStack() as running:
            process = running.enter_context(self._running(subprocess.PIPE, subprocess.PIPE))
            assert process.stdout is not None
            lines: queue.Queue[bytes] = queue.Queue()
            # The thread has a file of its own, since closing one would wait for a read that hangs.
            output = open(os.dup(process.stdout.fileno()), "rb", buffering=0)  # noqa: SIM115
            threading.Thread(target=_pass_first_line, args=(output, lines), daemon=True).start()
            try:
                line = lines.get(timeout=_ANSWER_SECONDS)
            except queue.Empty:
                raise Failure(f"{self._place}: Docker has not started a container in {_ANSWER_SECONDS} s") from None
            if not line:
                running.close()
                raise Failure(f"{self._place}: a container has ended without output")
            try:
                yield process, line.decode(errors="replace").strip()
            finally:
                with suppress(Failure):  # its host may have been replaced meanwhile
                    running.close()

    @contextmanager
    def held(self) -> Iterator[str]:
        """Yield the program's first line, and end it afterwards by closing its input.

        The input also closes if this process dies, so such a container is never left behind.
        Raises `Failure` if the program ends or hangs without a line.
        """
        with self._after_first_line() as (_, line):
            yield line

    @contextmanager
    def renewed(self, seconds: float) -> Iterator[Callable[[], bool]]:
        """Like `held`, and send a line at this interval. Yields whether the program still runs."""
        with self._after_first_line() as (process, _):
            is_done = threading.Event()

            def renew() -> None:
                assert process.stdin is not None
                with suppress(OSError):
                    while not is_done.wait(seconds):
                        process.stdin.write(b"renewed\n")
                        process.stdin.flush()

            (thread := threading.Thread(target=renew, daemon=True)).start()
            try:
                yield lambda: process.poll() is None
            finally:
                is_done.set()
                thread.join()

    def pipe_to(self, target: Stream) -> None:
        with self.reading() as output, target._running(output, subprocess.DEVNULL):
            pass


def _pass_first_line(output: IO[bytes], lines: queue.Queue[bytes]) -> None:
    with output:
        lines.put(output.readline())


def for_each(keys: Iterable[_Key], work: Callable[[_Key], _Value]) -> dict[_Key, _Value]:
    """Work on all hosts at once. Raises one `Failure` that names every problem."""
    with ThreadPoolExecutor(max_workers=8) as pool:
        futures = {key: pool.submit(work, key) for key in keys}
    if failures := [str(error) for future in futures.values() if isinstance(error := future.exception(), Failure)]:
        raise HostFailure("\n".join(filter(None, failures)))
    return {key: future.result() for key, future in futures.items()}
