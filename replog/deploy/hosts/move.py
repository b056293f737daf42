"""Moves the data and the CA of the cluster on this machine to the hosts.

Every node's directory goes to the host of the same node while all are stopped, so no write is lost
and no history changes. The hosts are marked until all have their copy, and no command starts a
marked node. Those hosts have thus never served, so a repetition may copy again.
"""

from __future__ import annotations

import tarfile
from typing import Final

from replog.config import AUTHORITY_FILE
from replog.deploy import env_file, layout
from replog.deploy.cluster import THREE
from replog.deploy.containers import DATA
from replog.deploy.engine import Stream
from replog.deploy.host import Failure, Streams
from replog.deploy.hosts import backup_files, images
from replog.deploy.hosts.certificates import make_kept_directory, set_aside
from replog.deploy.hosts.cluster import MOVING, SeveralHosts
from replog.deploy.hosts.start import up
from replog.deploy.one_host import OneHost
from replog.deploy.scaling import reset
from replog.deploy.start_lock import is_locked, lock, unlock
from replog.security.pem import write_file

_UNMARK: Final = f"rm -f node*/{MOVING}; sync node*"


def move(cluster: SeveralHosts, source: OneHost) -> None:
    cluster.require_all()
    cluster.claim(ends_move=True)
    cluster.require_all()  # the lock shows whether a host can run containers
    source.claim()
    nodes = cluster.reachable_nodes()
    if not source.containers(*nodes):
        raise Failure(
            f"this clone has no cluster on this machine; if it is down, run: {source.compose_name} up --detach"
        )
    if cluster.is_moving() or cluster.is_empty():
        _copy(cluster, source)
    elif not is_locked(source):
        raise Failure("the hosts already have a cluster with data; nothing was changed")
    up(cluster)
    _take_backups(cluster, source)
    cluster.host.say(
        f"The cluster is now at {','.join(cluster.inventory.endpoints)}, and its clients' certificates stay valid.\n"
        f"The nodes on this machine cannot start again. To delete their data, remove any {layout.KEEP_VARIABLE} from"
        f" .env, and run: {source.compose_name} down --volumes"
    )


def _copy(cluster: SeveralHosts, source: OneHost) -> None:
    nodes = cluster.reachable_nodes()
    if len(source.current_nodes()) != len(nodes):
        raise Failure(
            f"the cluster on this machine has {len(source.current_nodes())} nodes, but there are {len(nodes)} hosts"
        )
    if not is_locked(source) and (down := [node for node in nodes if source.is_down(node)]):
        raise Failure(f"{', '.join(down)} on this machine must be ready first; run: {source.compose_name} up --detach")
    size = source.inside(nodes[0], "du", "-sm", DATA, streams=Streams.SILENT).output.partition("\t")[0]
    if size.isdecimal():
        cluster.host.say(f"Each host gets up to {size} MiB of data. The cluster will be down during those copies.")
    # The nodes keep their code, unless the hosts have another architecture.
    local = images.local_engine(cluster.station(nodes[0]))
    container = source.container(nodes[0])
    _take_cluster_id(cluster)
    image = (local, source.image_store(nodes[0]).image_of(container)) if local and container else None
    cluster.check_fit(nodes, image)
    cluster.check_can_start(nodes)
    _take_authority(cluster, source)
    cluster.equip(nodes, is_checked=True)
    cluster.with_keys(f"for each in node*; do touch $each/{MOVING}; sync $each; done")
    cluster.host.say("Stopping the nodes on this machine. Calls fail from now on.")
    cluster.remedy = f"no node can start until you repeat the command, or go back with `{cluster.program} unlock`"
    lock(source)
    addresses = ",".join(f"{node}={cluster.address(node)}" for node in nodes)
    for node in nodes:
        station = cluster.station(node)
        if station.shell(f"ls {DATA}"):
            reset(cluster, [node])
        cluster.host.say(f"Copying the data of {station.name}.")
        packing = source.shell_command(node, f"tar c -I 'gzip -1' -C {DATA} --sparse --exclude='./discarded-*' .")
        Stream("this machine", packing).pipe_to(station.shell_stream(f"tar xz -C {DATA}; sync -f {DATA}"))
        cluster.offline(node, "moved", DATA, "--addresses", addresses, "--yes", streams=Streams.CAPTURED).checked()
    cluster.remedy = "repeat the command, which continues"  # without the mark, `unlock` no longer goes back
    cluster.with_keys(_UNMARK)


def abandon(cluster: SeveralHosts, source: OneHost) -> None:
    """Undo an unfinished move. The copies on the hosts are set aside."""
    cluster.require_all()
    reset(cluster, cluster.nodes_with_data())
    if source.containers(*THREE):
        source.claim()
        unlock(source)
        cluster.host.say(f"Start the cluster on this machine again with: {source.compose_name} up --detach")
    cluster.with_keys(_UNMARK)


def _take_cluster_id(cluster: SeveralHosts) -> None:
    """The data opens only with its cluster id, in which a development cluster differs."""
    name, host = "REPLOG_CLUSTER_ID", cluster.host
    own = env_file.recorded(host, layout.LOCAL_SETTINGS).get(name)
    if own and own != env_file.recorded(host, layout.SETTINGS).get(name):
        env_file.record(host, {name: own}, comment="# The id of the data that has moved.", path=layout.SETTINGS)
        host.say(f"{layout.SETTINGS} now has the cluster id of the data, {own}; commit it.")


def _take_backups(cluster: SeveralHosts, source: OneHost) -> None:
    """Copy the backups of the former cluster to the directory that `/backups` now stands for."""
    packing = Stream("this machine", source.shell_command("certificates", f"tar c -C {backup_files.MOUNTED} ."))
    try:
        if count := backup_files.unpack_missing(packing, cluster.inventory.kept / "backups"):
            cluster.host.say(f"Copied {count} files of earlier backups to {cluster.environment.link}/backups.")
    except (Failure, OSError) as error:
        cluster.warn(f"warning: the earlier backups stay where they were; repeat the command to copy them: {error}")


def _take_authority(cluster: SeveralHosts, source: OneHost) -> None:
    """With the same CA, the certificates of all clients stay valid."""
    make_kept_directory(cluster.inventory)
    (directory := cluster.inventory.kept / "certificates/authority").mkdir(mode=0o700, parents=True, exist_ok=True)
    packing = Stream("this machine", source.shell_command("certificates", "tar c -C /store/certificates/authority ."))
    with packing.reading() as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
        files = {
            member.name.rpartition("/")[2]: file.read()
            for member in archive
            if member.isfile() and (file := archive.extractfile(member)) is not None
        }
    present = directory / AUTHORITY_FILE
    if present.exists() and present.read_bytes() != files[AUTHORITY_FILE]:
        set_aside(cluster.inventory)
        directory.mkdir(mode=0o700, parents=True)
    for name, data in files.items():
        write_file(str(directory / name), data, 0o600)
