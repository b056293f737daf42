"""Lets Compose read the settings of a recorded release, without changing the user's files."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from replog.deploy.host import Host
from replog.deploy.layout import LOCAL


@contextmanager
def substituted(host: Host, compose_files: Sequence[str], settings: Mapping[str, str]) -> Iterator[tuple[str, ...]]:
    """Yield the options of Compose for copies of `compose_files` that refer to other settings.

    `settings` has the text of each file that the copies replace.
    """
    with tempfile.TemporaryDirectory(prefix="release-", dir=LOCAL) as made:
        directory = Path(LOCAL, Path(made).name)
        texts = [host.read(each) or "" for each in compose_files]
        for name, text in settings.items():
            (directory / name).write_text(text, encoding="utf-8", errors="surrogateescape")
            mention = re.compile(rf"(?<![\w./-])(\./)?{re.escape(name)}(?![\w.-])")
            texts = [mention.sub(f"./{(directory / name).as_posix()}", each) for each in texts]
        options = ["--project-directory", "."]
        for position, text in enumerate(texts):
            (copy := directory / f"compose-{position}.yaml").write_text(text, encoding="utf-8")
            options += ["--file", copy.as_posix()]
        yield tuple(options)
