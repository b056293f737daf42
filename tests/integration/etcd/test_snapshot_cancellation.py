"""A client that abandons `Maintenance/Snapshot` leaves no file open."""

import threading

from replog.kv.etcd.services import maintenance
from tests.integration.cluster_of_nodes import until


async def test_a_copy_that_is_finished_after_its_client_has_left_is_closed(etcd, monkeypatch):
    make_copy, files, may_finish = maintenance._make_copy, [], threading.Event()

    def slow_copy(*arguments):
        file, size_bytes = make_copy(*arguments)
        files.append(file)
        may_finish.wait(60)
        return file, size_bytes

    monkeypatch.setattr(maintenance, "_make_copy", slow_copy)
    call = etcd.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"")
    await until(lambda: files)
    call.cancel()
    await etcd.range(b"key")  # on the same connection, so the cancellation has arrived
    await etcd.range(b"key")
    may_finish.set()

    await until(lambda: files[0].closed, 10)
