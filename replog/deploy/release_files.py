"""The files of a release, and copies from which Compose reads them instead of the user's own."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from replog.deploy.host import Host


@dataclass(frozen=True, slots=True, kw_only=True)
class Files:
    """All that defines the containers of a release, except the image."""

    settings: Mapping[str, str]
    """The text of each settings file."""
    secrets: Mapping[str, str] = field(repr=False)
    """The value of each secret, as `replog.deploy.release_secrets` writes it."""
    compose: Mapping[str, str]
    """The text of each compose file, in the order in which Compose merges them."""


def write_copies(host: Host, files: Files, secrets_file: str, directory: Path) -> list[str]:
    """Write `files` into a private directory, and return the paths of the compose files there.

    Those refer to the copies of the other files. Their paths stay relative to the project.
    """
    secrets = "".join(f"{name}={value}\n" for name, value in files.secrets.items())
    texts = [*files.compose.values()]
    for name, text in {**files.settings, secrets_file: secrets}.items():
        host.create_private(copy := (directory / Path(name).name).as_posix(), text)
        mention = re.compile(rf"(?<![\w./-])(\./)?{re.escape(name)}(?![\w.:-])")
        texts = [mention.sub(f"./{copy}", each) for each in texts]
    paths = [(directory / f"compose-{position}.yaml").as_posix() for position in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        host.create_private(path, text)
    return paths
