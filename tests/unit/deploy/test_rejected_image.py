"""After a failed upgrade, the nodes' image name leads to the former image in either image store."""

import pytest

from replog.deploy.host import Failure, Host, Result
from replog.deploy.one_host import OneHost


class Killed(BaseException):
    pass


class Docker(Host):
    """containerd's store forgets an image that loses its last name, even if containers run it."""

    def __init__(self, name, *, keeps_nameless):
        super().__init__()
        self.name, self.keeps_nameless = name, keeps_nameless
        self.tags, self.running, self.next_build, self.is_killed = {name: "former"}, "former", "rejected", False

    def resolve(self, word):
        is_known = word in self.tags.values() or (self.keeps_nameless and word in ("former", "built"))
        return self.tags.get(word) or (word if is_known else "")

    def run(self, *command, **_):
        if self.is_killed:
            raise Killed
        match command[1:]:
            case ["compose", *words] if "build" in words:
                self.tags[self.name] = self.next_build
            case ["compose", *words] if "ps" in words:
                return Result(0, "container\n")
            case ["inspect", "--format", template, *_]:
                return Result(0, self.name if "Config" in template else self.running)
            case ["image", "inspect", *_, word]:
                return Result(int(not self.resolve(word)), self.resolve(word))
            case ["tag", word, name]:
                if not self.resolve(word):
                    return Result(1, "")
                self.tags[name] = self.resolve(word)
            case ["image", "rm", *_, name]:
                self.tags.pop(name, None)
        return Result(0, "")


@pytest.fixture(params=["shop-node", "localhost:5000/shop:v1"])
def name(request):
    return request.param


@pytest.fixture(params=[True, False], ids=["classic", "containerd"])
def docker(request, name):
    return Docker(name, keeps_nameless=request.param)


def reject(docker, error=Failure):
    with pytest.raises(error), OneHost(docker, "replog compose").new_image():
        raise error


def kill_an_upgrade(docker):
    def upgrade():
        with OneHost(docker, "replog compose").new_image():
            docker.is_killed = True

    with pytest.raises(Killed):
        upgrade()
    docker.is_killed = False


@pytest.mark.parametrize("error", [Failure, KeyboardInterrupt])
def test_the_former_image_gets_its_name_back(docker, name, error):
    reject(docker, error)

    assert docker.tags == {name: "former"}


def test_an_accepted_image_keeps_the_name(docker, name):
    docker.next_build = "accepted"

    with OneHost(docker, "replog compose").new_image():
        pass

    assert docker.tags == {name: "accepted"}


def test_an_image_that_was_built_for_a_restore_gets_its_name_back(docker, name):
    docker.tags[name] = "built"

    reject(docker)

    assert docker.tags == {name: "built"}


def test_a_rejected_image_loses_a_name_that_no_image_had(docker):
    docker.tags.clear()

    reject(docker)

    assert docker.tags == {}


def test_the_unchecked_image_of_a_killed_upgrade_is_not_taken_for_the_former_one(docker, name):
    kill_an_upgrade(docker)

    reject(docker)

    assert docker.tags == {name: "former"}


def test_what_a_killed_upgrade_has_kept_is_ignored_once_the_nodes_run_another_image(docker, name):
    kill_an_upgrade(docker)
    docker.running = docker.tags[name] = "built"

    reject(docker)

    assert docker.tags == {name: "built"}
