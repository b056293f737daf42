"""The images of one cluster in one Docker daemon, including those that a rollback needs."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

from replog.deploy.containers import variables_of
from replog.deploy.host import Failure

_BEHAVIOUR: Final = ("Env", "Entrypoint", "Cmd", "User", "WorkingDir")


class ImageStore:
    def __init__(self, docker: Callable[..., str], project: str) -> None:
        """`docker` runs a command on the daemon, and returns its output or raises `Failure`."""
        self._docker = docker
        self._repository = "-".join([*re.findall("[a-z0-9]+", project.lower()), "release"])

    def digest(self, image: str) -> str:
        """Identify an image by its content; empty if the daemon lacks it.

        Docker's own id differs between its two image stores, and between identical builds.
        """
        try:
            (found,) = json.loads(self._docker("image", "inspect", image))
        except Failure as failure:
            if "no such image" not in str(failure).lower():
                raise
            return ""
        content = [found["RootFS"]["Layers"], *(found["Config"].get(key) or None for key in _BEHAVIOUR)]
        return hashlib.sha256(json.dumps(content).encode()).hexdigest()[:12]

    def variables(self, image: str) -> dict[str, str]:
        return variables_of(json.loads(self._docker("image", "inspect", image))[0])

    def image_of(self, container: Mapping[str, Any]) -> str:
        """Return a container's image. containerd's store forgets its id after an equal build."""
        return str(container["Image"] if self.digest(container["Image"]) else container["Config"]["Image"])

    def kept_name(self, digest: str) -> str:
        return f"{self._repository}:{digest}"

    def kept(self) -> list[str]:
        """Return the digests of the images that `keep` has protected."""
        return self._docker("image", "ls", "--format", "{{.Tag}}", self._repository).split()

    def keep(self, image: str) -> str:
        """Give an image a name that no build takes away. Returns its digest, if it exists."""
        if digest := self.digest(image):
            self._docker("tag", image, self.kept_name(digest))
        return digest

    def keep_only(self, digests: Collection[str]) -> None:
        for digest in set(self.kept()) - set(digests):
            with suppress(Failure):  # a container, such as an application's, still uses it
                self._docker("image", "rm", self.kept_name(digest))
