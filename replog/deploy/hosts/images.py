"""Builds the image once, and copies it from daemon to daemon, so that no registry is needed."""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import tarfile
import tempfile
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Final

from replog.deploy.cluster import Cluster
from replog.deploy.engine import Engine, for_each
from replog.deploy.host import Failure, Host
from replog.deploy.hosts.station import Station
from replog.deploy.image_store import ImageStore

_MARK: Final = "layers-"
"""Begins a tag with a digest of the files in which a host has got all layers but the last."""


def tagged(station: Station, tag: str) -> str:
    return f"{station.image.partition(':')[0]}:{tag}"


def local_engine(like: Station) -> Engine | None:
    """Return the daemon of the operator's machine, if it has one whose images the hosts can run."""
    try:
        engine = Engine("this machine", os.environ)
    except Failure:
        return None
    return engine if engine.platform == like.engine.platform else None


def build(cluster: Cluster, fallback: Station) -> tuple[Engine, str]:
    """Build the project's image, here if possible. Returns the daemon that has it, and its name."""
    engine, name = local_engine(fallback) or fallback.engine, tagged(fallback, "built")
    cluster.host.say(f"Building the image on {engine.name}.")
    variables = {"REPLOG_IMAGE": name, "COMPOSE_PROJECT_NAME": f"{fallback.project}-build"}
    environment = {**engine.environment, **variables}
    environment.pop("DOCKER_DEFAULT_PLATFORM", None)
    cluster.require(
        Host(environment).run(*cluster.compose_program, *cluster.build_arguments(), streams=cluster.progress)
    )
    return engine, name


def in_use(stations: Iterable[Station]) -> tuple[Engine, str] | None:
    """Return the image of a node's container, which a rejected or unused build never is."""
    found = [(station, container) for station in stations if (container := station.container()) is not None]
    if not found:
        return None
    station, container = max(found, key=lambda each: each[1]["State"]["Status"] == "running")
    image, local = station.images.image_of(container), local_engine(station)
    # The operator's own copy saves a download from the host. Only an id proves that it is equal.
    if local is not None and image in local.docker("image", "ls", "--quiet", "--no-trunc").split():
        return local, image
    return station.engine, image


def kept(stations: Iterable[Station], digest: str) -> tuple[Engine, str] | None:
    """Return the image of a release from a host that has kept it."""
    found = next((each for each in stations if digest in each.images.kept()), None)
    return None if found is None else (found.engine, found.images.kept_name(digest))


def distribute(host: Host, source: Engine, image: str, stations: Sequence[Station]) -> list[Station]:
    """Make `image` the one that new containers get. Returns the stations that had another one.

    Each of those keeps the image before it under the tag `former`, and loses any older one.
    """
    digest = ImageStore(source.docker, "").digest(image)
    present = for_each(stations, lambda station: station.images.digest(station.image))
    outdated = [station for station in stations if present[station] != digest]
    if not outdated:
        return []
    has_it = for_each(outdated, lambda station: digest in station.images.kept())
    in_transit = tagged(outdated[0], "in-transit")  # the id can differ between Docker's image stores
    source.docker("tag", image, in_transit)

    changed: list[Station] = []

    def put_in_force(station: Station) -> None:
        if present[station]:
            station.engine.attempt("image", "rm", tagged(station, "former"))
            station.engine.docker("tag", station.image, tagged(station, "former"))
            changed.append(station)
        station.engine.docker("tag", station.images.kept_name(digest) if has_it[station] else in_transit, station.image)

    try:
        lacking = [each for each in outdated if not has_it[each] and each.engine.identity != source.identity]
        _copy(host, source, in_transit, lacking)
        for_each(outdated, put_in_force)
    except BaseException:
        take_back(changed)
        raise
    finally:
        for engine in (source, *(station.engine for station in outdated)):
            engine.attempt("image", "rm", in_transit)
    return changed


def _copy(host: Host, source: Engine, image: str, stations: Sequence[Station]) -> None:
    if not stations:
        return
    with tempfile.TemporaryDirectory() as directory:
        host.say(f"Exporting the image from {source.name}.")
        source.docker("save", "--output", whole := f"{directory}/image.tar", image)
        layers = _layers(source, image)
        mark = _MARK + hashlib.sha256(json.dumps(_layer_files(whole)[:-1]).encode()).hexdigest()[:16]
        shared = for_each(stations, lambda each: _usable_count(each, layers, mark))
        archives = {count: without_layers(whole, count) for count in set(shared.values())}

        def load(station: Station) -> None:
            archive = archives[shared[station]]
            host.say(f"Copying {os.path.getsize(archive) / 1e6:.2f} MB to {station.machine.ssh}.")
            try:
                station.engine.docker("load", "--quiet", "--input", archive)
            except Failure:
                if not shared[station]:
                    raise
                host.say(f"Copying the whole image to {station.machine.ssh}.")
                station.engine.docker("load", "--quiet", "--input", whole)
            if station.engine.keeps_layer_files:
                _move_mark(station, image, mark)

        for_each(stations, load)


def _usable_count(station: Station, layers: Sequence[str], mark: str) -> int:
    """Return how many of the first `layers` a host needs no copy of.

    containerd's store must have a layer as the very same file, and `mark` shows that it does.
    """
    if station.engine.keeps_layer_files:
        return len(layers) - 1 if station.engine.image_id(tagged(station, mark)) else 0
    return _shared_count(layers, _layers(station.engine, station.image)) if station.has_image() else 0


def _move_mark(station: Station, image: str, mark: str) -> None:
    tags = station.engine.docker("image", "ls", "--format", "{{.Tag}}", station.image.partition(":")[0]).split()
    station.engine.docker("tag", image, tagged(station, mark))
    for former in (tag for tag in tags if tag.startswith(_MARK) and tag != mark):
        station.engine.attempt("image", "rm", tagged(station, former))


def _layer_files(archive: str) -> list[str]:
    with tarfile.open(archive) as whole:
        manifest = whole.extractfile("manifest.json")
        assert manifest is not None
        return list(json.load(manifest)[0]["Layers"])


def _layers(engine: Engine, image: str) -> list[str]:
    return engine.docker("image", "inspect", "--format", '{{join .RootFS.Layers " "}}', image).split()


def _shared_count(first: Sequence[str], second: Sequence[str]) -> int:
    """A layer is identified by all layers below it too, so only a common prefix counts."""
    return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(first, second, strict=False)))


def without_layers(archive: str, count: int) -> str:
    """Write a compressed copy of a saved image without its first layers, and return its path.

    `docker load` does not read the file of a layer that the daemon has.
    """
    path, layers = f"{archive}.{count}.gz", _layer_files(archive)
    omitted = set(layers[:count]) - set(layers[count:])
    with (
        tarfile.open(archive) as whole,
        gzip.open(path, "wb", compresslevel=1) as compressed,
        tarfile.open(fileobj=compressed, mode="w|", bufsize=2**20) as part,
    ):
        for member in whole:
            if member.name not in omitted:
                part.addfile(member, whole.extractfile(member) if member.isfile() else None)
    return path


def take_back(stations: Iterable[Station]) -> None:
    """Undo `distribute`."""
    for station in stations:
        station.engine.attempt("image", "rm", station.image)
        station.engine.attempt("tag", tagged(station, "former"), station.image)
