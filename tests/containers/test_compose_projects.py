"""Two checkouts with the same directory name run their clusters on one engine."""

import shutil
from contextlib import ExitStack

import pytest

from tests.containers import images
from tests.containers.compose import NODES, Compose
from tests.containers.guide import CHECKOUT_GUIDE, commands

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(900)]


def test_a_second_checkout_deletes_neither_the_first_cluster_nor_any_backup(built, tmp_path):
    def checkout(name):
        project = Compose(shutil.copytree(built.directory, tmp_path / name / f"{built.name}twin"), built.settings)
        project.use_the_default_name()
        return project

    def start(project):
        stack.callback(project.remove)
        project("up", "--detach", "--no-build")
        project.wait_healthy(*NODES)
        project.replog("node1", "kv", "put", "owner", project.name)
        project.replog("node1", "backup", "create", "/backups/one.rbk")

    with ExitStack() as stack:
        shop, staging = checkout("shop"), checkout("staging")
        stack.callback(images.succeeds, "docker", "volume", "rm", f"{shop.name}_backups")
        start(shop)  # without `setup`, like a cluster of an earlier release
        with pytest.raises(AssertionError, match="belongs to the checkout"):
            staging.shell("cluster/compose.sh restore /backups/one.rbk")
        staging.name = staging.shell("cluster/compose.sh setup >&2; . ./.env; printf $COMPOSE_PROJECT_NAME")
        images.run("docker", "tag", "replog-node", image := f"{staging.name}-node")
        stack.callback(images.run, "docker", "image", "rm", image)
        start(staging)

        staging("down", "--volumes")

        assert (staging.directory / "backups/one.rbk").exists()
        shop.shell("cluster/compose.sh setup")
        shop.shell(commands(CHECKOUT_GUIDE, "Moving the backups out of their volume"))
        assert shop.name in shop.replog("node2", "kv", "get", "owner")
        shop("down", "--volumes")
        shop.shell("docker compose run --rm -T certificates && cluster/compose.sh restore /backups/one.rbk")
        assert shop.name in shop.replog("node2", "kv", "get", "owner")
