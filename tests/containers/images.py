"""Base images for the tests. They are built from Debian's packages, and pulled on other systems."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests import ROOT
from tests.compat.releases import RELEASES

PULLED = "python:3.14-slim"
"""The compose file's own."""
BUILT = "replog-test-base"
BUILD = ("env", "DOCKER_BUILDKIT=0", "docker", "build", "--network=none", "--tag")
EARLIER = RELEASES[-1]
"""The release that deployments are upgraded from."""
HAS_BYTECODE = "import http.client, importlib.util, os; os.stat(importlib.util.cache_from_source(http.client.__file__))"
"""This program fails in an image that compiles the standard library at each start."""
_SUITES = ("bookworm", "trixie")
"""Debian releases whose python3 is new enough."""
_UNUSED = (
    *("/usr/share/doc/*", "/usr/share/i18n/*", "/usr/share/locale/*", "/usr/share/man/*"),
    *("/usr/share/zoneinfo/right/*", "/usr/lib/postgresql/*/lib/bitcode/*"),
)
"""Not unpacked. An engine may look at all files of an image with each step of a build."""


class NoImage(Exception):
    """No base image can be had here; the message says why."""


def run(
    *command: str, seconds: float = 120, directory: Path | None = None, environment: dict[str, str] | None = None
) -> str:
    """Standard output of a command; raises AssertionError with all it said when it fails."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=seconds, cwd=directory, env=environment)
    # docker-compose 1 ends with exit code 0 for an option that it does not know, and does nothing.
    has_done_it = done.returncode == 0 and "\nUsage: " not in done.stderr
    assert has_done_it, (
        f"{' '.join(command)}: exit code {done.returncode}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
    )
    return done.stdout


def succeeds(*command: str, seconds: float = 60) -> bool:
    try:
        return subprocess.run(command, capture_output=True, timeout=seconds).returncode == 0
    except (OSError, subprocess.TimeoutExpired):
        return False


def engine_missing() -> str:
    """Why no container can be run here; empty when one can."""
    if shutil.which("docker") is None:
        return "docker is not installed"
    if not succeeds("docker", "info", seconds=20):
        return "no Docker engine answers (`docker info` fails)"
    return "" if compose_command() else "neither `docker compose` nor `docker-compose` is installed"


def compose_command() -> list[str]:
    """The plugin where it is installed, else the older program; empty: neither."""
    if succeeds("docker", "compose", "version", seconds=20):
        return ["docker", "compose"]
    return ["docker-compose"] if shutil.which("docker-compose") else []


def base_images(workdir: Path) -> dict[str, str]:
    """Return the compose file's variables for its base images, or none if its defaults are present.

    Raises `NoImage`.
    """
    if succeeds("docker", "image", "inspect", PULLED):
        return {}
    if not succeeds("docker", "image", "inspect", BUILT):
        if not can_bootstrap() and succeeds("docker", "pull", PULLED, seconds=120):
            return {}
        print("building a base image from Debian's packages", file=sys.stderr)
        build_base_image(workdir)
    return {"REPLOG_BASE_IMAGE": BUILT, "REPLOG_PATRONI_BASE_IMAGE": BUILT}


def build_base_image(workdir: Path) -> None:
    """Debian's minimal system with Python, Patroni and PostgreSQL, from the mirror that this
    machine's apt uses.

    Raises `NoImage`.
    """
    bootstrap(
        BUILT,
        workdir,
        "--include=python3,python3-venv,patroni,postgresql",
        # Patroni makes the servers, and no image has a key in it.
        '--essential-hook=mkdir "$1"/etc/postgresql-common',
        '--essential-hook=echo create_main_cluster = false >"$1"/etc/postgresql-common/createcluster.conf',
        '--customize-hook=rm -f "$1"/etc/ssl/private/*',
        '--customize-hook=rm -r "$1"/usr/share/perl "$1"/usr/lib/*/perl',  # only packages needed it
        # Python's official images have no bytecode for the standard library either.
        '--customize-hook=find "$1"/usr/lib/python3.* -name "*.pyc" -delete',
    )


def systemd_image(workdir: Path) -> str:
    """Return an image of Debian with systemd and Python. Raises `NoImage`."""
    image, debian = "replog-test-systemd", "debian:bookworm-slim"
    packages = ("python3", "python3-venv", "procps", "systemd")
    if succeeds("docker", "image", "inspect", image):
        return image
    if not can_bootstrap() and succeeds("docker", "pull", debian, seconds=120):
        install = f"apt-get update && apt-get install -y --no-install-recommends {' '.join(packages)}"
        (workdir / "Dockerfile").write_text(f"FROM {debian}\nRUN {install}\n")
        run("docker", "build", "--tag", image, str(workdir), seconds=600)
    else:
        bootstrap(image, workdir, f"--include={','.join(packages)}")
    return image


def small_image(workdir: Path) -> str:
    """Return a base image with nothing but Python, for tests that copy images. Raises `NoImage`."""
    image = "replog-test-python"
    if not succeeds("docker", "image", "inspect", image):
        if not can_bootstrap() and succeeds("docker", "pull", PULLED, seconds=120):
            return PULLED
        bootstrap(image, workdir, "--include=python3,python3-venv")
    return image


def can_bootstrap() -> bool:
    try:
        return os.geteuid() == 0 and shutil.which("mmdebstrap") is not None and bool(debian_mirror())
    except NoImage:
        return False


def bootstrap(image: str, workdir: Path, *more: str) -> None:
    """Build an image of Debian's minimal system, with `more` options for mmdebstrap.

    Raises `NoImage`.
    """
    if shutil.which("mmdebstrap") is None:
        raise NoImage(f"{PULLED} cannot be pulled and mmdebstrap is not installed")
    suite, mirror = debian_mirror()
    files = str(workdir / "base.tar")
    options = (
        *("--quiet", "--mode=root", "--variant=minbase"),
        *(f"--dpkgopt=path-exclude={unused}" for unused in _UNUSED),
        "--dpkgopt=force-unsafe-io",
        *more,
    )
    try:
        run("mmdebstrap", *options, suite, files, mirror, seconds=600)
    except AssertionError as error:
        raise NoImage(f"Debian's packages cannot be had: {error}") from None
    run("docker", "import", files, image, seconds=300)
    Path(files).unlink()


def debian_mirror() -> tuple[str, str]:
    """(suite, mirror) as configured in /etc/apt. Raises `NoImage`."""
    try:
        targets = run(
            "apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT)", "Created-By: Packages"
        )
    except (OSError, AssertionError) as error:
        raise NoImage(f"{PULLED} cannot be pulled, and apt says no mirror: {error}") from None
    for line in targets.splitlines():
        mirror, suite, component = line.split()
        if suite in _SUITES and component == "main":
            return suite, mirror
    raise NoImage(f"{PULLED} cannot be pulled, and apt has no mirror of Debian {' or '.join(_SUITES)}")


def python_version(image: str) -> str:
    """Such as ``3.11``."""
    say = "import sys; print('%d.%d' % sys.version_info[:2])"
    return run("docker", "run", "--rm", image, "python3", "-c", say).strip()


def build_context(directory: Path, python: str) -> None:
    """What `docker build` needs, beside wheels for Linux and this version of Python, so that the
    build downloads nothing.
    """
    for name in (
        "cluster",
        "replog",
        "replog_program.py",
        "replog_pytest.py",
        "pyproject.toml",
        "README.md",
        "LICENSE",
        "docker-compose.yml",
        ".dockerignore",
    ):
        source, target = ROOT / name, directory / name
        if source.is_dir():
            shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__", "*.whl"))
        else:
            shutil.copy(source, target)
    for needed in ("image", "build"):
        run(
            *(sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"),
            *("--only-binary", ":all:", "--python-version", python, "--dest", str(directory / "cluster" / "wheels")),
            *("--require-hashes", "-r", str(directory / "cluster" / "requirements" / f"{needed}.txt")),
            seconds=300,
        )


def extract_earlier(directory: Path, *paths: str) -> None:
    """Files of the release `EARLIER`."""
    directory.mkdir(exist_ok=True)
    archive = subprocess.run(["git", "archive", EARLIER, *paths], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x", "--no-same-permissions", "-C", directory], input=archive.stdout, check=True)


def build_earlier(directory: Path, current: str, tag: str) -> None:
    """The image `current` with the code of `EARLIER`, which is much faster than a full build."""
    pins = "cluster/requirements/image.txt"
    extract_earlier(directory, "replog", "replog_program.py", pins)
    earlier, present = (
        dict(re.findall(r"(?m)^([\w.-]+)==(\S+)", (root / pins).read_text())) for root in (directory, ROOT)
    )
    if dropped := [f"{name}=={version}" for name, version in earlier.items() if name not in present]:
        run(sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", str(directory), *dropped)
    run(sys.executable, "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", str(directory))
    container = run("docker", "create", "--env=PYTHONPATH=/opt/earlier", current).strip()
    try:
        directory.chmod(0o755)
        run("docker", "cp", str(directory), f"{container}:/opt/earlier")
        run("docker", "commit", container, tag, seconds=300)
    finally:
        run("docker", "rm", "--volumes", container)
    run("docker", "run", "--rm", "--entrypoint=replog", tag, "serve", "--help")  # a missing library fails here
