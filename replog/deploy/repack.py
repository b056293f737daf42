"""Packs the replog that is running into a wheel, for the image.

The image then gets the same replog without a package index or git, however it was installed.
"""

from __future__ import annotations

import base64
import hashlib
import importlib.metadata
import os
import zipfile
from pathlib import Path
from typing import Final

from replog.deploy.host import Failure

_PACKAGE: Final = Path(__file__).resolve().parents[1]
_MODULES: Final = ("replog_program.py", "replog_pytest.py")
_TAGS: Final = b"Wheel-Version: 1.0\nGenerator: replog\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def write_wheel(directory: Path) -> None:
    """Replace the wheel of replog in `directory`. The same files always give the same bytes."""
    try:
        installed = importlib.metadata.distribution("replog")
    except importlib.metadata.PackageNotFoundError:
        raise Failure("replog is not installed, so the image cannot get it; install it with pip") from None
    paths = [path for path in _PACKAGE.rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    paths += [_PACKAGE.with_name(name) for name in _MODULES]
    files = {path.relative_to(_PACKAGE.parent).as_posix(): path.read_bytes() for path in sorted(paths)}
    stem = f"replog-{installed.version.replace('-dev', '.dev0')}"  # hyphens separate the parts of a wheel's name
    for name in ("METADATA", "entry_points.txt", "licenses/LICENSE"):
        if (text := installed.read_text(name)) is not None:
            files[f"{stem}.dist-info/{name}"] = text.encode()
    files[f"{stem}.dist-info/WHEEL"] = _TAGS
    record = f"{stem}.dist-info/RECORD"
    files[record] = "".join([*(_record_line(*each) for each in files.items()), f"{record},,\n"]).encode()

    directory.mkdir(parents=True, exist_ok=True)
    wheel, partial = directory / f"{stem}-py3-none-any.whl", directory / "replog.partial"
    with zipfile.ZipFile(partial, "w") as archive:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)  # with a fixed date, so that Docker's cache stays valid
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, data)
    os.replace(partial, wheel)
    for former in set(directory.glob("replog-[0-9]*.whl")) - {wheel}:
        former.unlink()


def _record_line(name: str, data: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(data)}\n"
