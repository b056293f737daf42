"""The three machines of docs/compose.md, from the wheel, with a real sshd and Docker daemon."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager

import pytest

from replog.deploy import env_file
from replog.deploy.hosts import inventory
from tests import ROOT
from tests.containers import images
from tests.containers.compose import wait_for
from tests.containers.guide import DEPLOYMENT_REFERENCE, commands
from tests.containers.machines import ADDRESSES, NAMES, Machines, tools_missing
from tests.containers.test_compose_tutorial import CLASS, GUIDE, PYPROJECT, install_wheel

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

THREE = NAMES[:3]
TRAFFIC = """
import select, sys
import replog
from visits import Visits

nodes = ["alpha:7001", "beta:7001", "gamma:7001"]
with replog.blocking.ReplogClient(nodes, tls=".replog/hosts/certificates/web") as client:
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        print(client.call(Visits().add, "traffic"), flush=True)
"""
SHOP = ROOT / "examples/shop"
CUSTOMER = """
import itertools, json, select, sys, time, urllib.request

opener, hosts = urllib.request.build_opener(urllib.request.ProxyHandler({})), itertools.cycle(sys.argv[1:])

def request(method, path, key="none"):
    # Like a load balancer, this tries each host once.
    for host in itertools.islice(hosts, len(sys.argv[1:])):
        try:
            sent = urllib.request.Request(f"http://{host}:8000{path}", None, {"Idempotency-Key": key}, method=method)
            return json.loads(opener.open(sent, timeout=60).read() or "null")
        except OSError as error:
            last = error
    raise last

request("PUT", "/prices/tea?cents=350")
for count in itertools.count(1):
    print(request("POST", "/orders/tea", f"basket-{count}")["order"], flush=True)
    if select.select([sys.stdin], [], [], 0.2)[0]:
        break
assert all(request("GET", f"/orders/{number}") == {"item": "tea"} for number in range(1, count + 1))
"""
ADDED_COMMAND = """
    @replog.command
    def size(self) -> int:
        return len(self.counts)
"""


class Operator:
    """A user with a clone and a home of their own, on the test machines' network."""

    def __init__(self, directory, environment, wheels, machines):
        self.directory, self.wheels, self.machines = directory, wheels, machines
        self.environment = environment | {"XDG_DATA_HOME": str(directory.parent / "home")}
        directory.mkdir(parents=True)

    def start(self, script, **options):
        script = f"cd {shlex.quote(str(self.directory))}; exec timeout --foreground 2400 sh -euc {shlex.quote(script)}"
        command = (*self.machines.operator.enter, "sh", "-c", script)
        return subprocess.Popen(command, env=self.environment, text=True, stdout=subprocess.PIPE, **options)

    def shell(self, script, exit_code=0):
        began = time.monotonic()
        process = self.start(script, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)
        output = process.communicate()[0]
        print(f"$ {script}\n{output[-4000:]}({time.monotonic() - began:.0f} s)", flush=True)
        assert process.returncode == exit_code, output[-4000:]
        return output

    def refusal(self, script):
        return self.shell(script, exit_code=1)

    def interrupt(self, script, at):
        """Kill a command, with everything that it has started, once it prints `at`.

        Until then it excludes other commands.
        """
        with self.start(script, stdin=subprocess.DEVNULL, start_new_session=True) as process:
            assert any(at in line for line in process.stdout), f"{script} has not printed {at}"
            os.killpg(process.pid, signal.SIGSTOP)
            assert re.search("another command .* on operator, since ", self.refusal("replog compose certificates"))
            os.killpg(process.pid, signal.SIGKILL)
        wait_for(lambda: not any("-operation" in self.containers(name) for name in self.machines.running))

    def follow(self, heading, position=0):
        """Builds have no network, so they get their wheels after the guide's `replog init`."""
        script = commands("compose", heading, position=position)
        return self.shell(re.sub(r"(?m)^replog init.*", rf"\g<0>; cp {self.wheels}/*.whl .replog/wheels", script))

    def write_project(self):
        (self.directory / "visits.py").write_text(CLASS)
        (self.directory / "pyproject.toml").write_text(PYPROJECT)
        self.shell("git init -q")

    def init(self, arguments):
        self.shell(f"replog init {arguments}; cp {self.wheels}/*.whl .replog/wheels")

    def commit(self):
        self.shell("git add -A && git -c user.name=test -c user.email=test@example.com commit -qm deployment")

    def visit(self, page):
        return int(self.shell(f"""replog objects call Visits.add '{{"page": "{page}"}}'"""))

    def voters(self):
        status = json.loads(self.shell("replog status --json"))
        return {row["node"]: row["address"] for row in status["nodes"] if row["member"] == "voter" and row["answers"]}

    def containers(self, name):
        return self.machines.shell(name, "docker ps --all --format '{{.Names}} {{.ID}} {{.State}}'")

    @contextmanager
    def traffic(self):
        """Calls the class throughout the block. Every call must succeed, and count once."""
        with self.start(f"python -c {shlex.quote(TRAFFIC)}", stdin=subprocess.PIPE) as process:
            first = process.stdout.readline()
            yield
            counts = [int(line) for line in (first + process.communicate("stop\n")[0]).split()]
        assert (process.returncode, counts) == (0, list(range(1, max(len(counts), 100) + 1)))
        assert self.visit("traffic") == len(counts) + 1


def at(*names):
    return {f"node{number + 1}": f"{name}:7001" for number, name in enumerate(names)}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The operator's machine with the installed wheel. The tests share its image layers."""
    if missing := images.engine_missing() or tools_missing():
        pytest.skip(missing)
    directory = tmp_path_factory.mktemp("site")
    try:
        base = images.small_image(directory)
    except images.NoImage as reason:
        pytest.skip(str(reason))
    environment, wheels = install_wheel(directory, base, SHOP)
    made = Machines(directory / "machines", base)
    yield environment, wheels, made
    made.close()


@pytest.fixture
def machines(site):
    made = site[-1]
    for name in THREE:
        made.add(name)
    yield made
    made.destroy_hosts()


@pytest.fixture
def operators(site, machines, tmp_path):
    made = [Operator(tmp_path / name / "shop", *site) for name in ("first", "second")]
    made[0].write_project()
    return made


def test_the_tutorial(operators, machines):
    first, teammate = operators
    first.follow("Start the cluster")
    assert first.voters() == at(*THREE)
    first.follow("Call the machines")
    first.follow("Call the machines", position=1)
    assert "visits: 2" in first.follow("Call the machines", position=2)
    check_keys(first, machines)

    machines.add("delta")
    with first.traffic():
        rule = "INPUT ! --in-interface lo --protocol tcp --syn --dport 7001 --jump DROP"
        machines.shell("beta", f"iptables --append {rule}")  # the open connections keep working
        assert "cannot connect to beta on port 7001" in first.refusal("replog compose upgrade --no-build")
        machines.shell("beta", f"iptables --delete {rule}")
        first.follow("Deploy a change")
        machines.power_off("gamma")
        assert "--without gamma" in first.refusal("replog compose upgrade")
        first.interrupt(commands("compose", "Replace a host"), at="has changed")
        first.follow("Replace a host")
        assert first.voters() == at("alpha", "beta", "delta")
        machines.boot("gamma")  # its node starts again, with a revoked key
        machines.power_off("alpha")  # the new node is now needed for the quorum
        assert first.visit("HOME") == 3
        machines.boot("alpha")
        wait_for(first.voters, lambda found: found == at("alpha", "beta", "delta"))

    first.follow("Back up and restore")
    first.visit("home")
    first.interrupt(commands("compose", "Back up and restore", position=1), at="== node2")
    assert "unfinished" in first.refusal("replog compose up")
    first.follow("Back up and restore", position=1)
    assert first.visit("home") == 4

    check_a_teammate(first, teammate, machines)


def check_keys(operator, machines):
    """Each host has one private key, which is its own. The CA's is on none, and in no image."""
    keys = [
        machines.shell(
            name, f"grep -rlZ 'BEGIN.* PRIVATE KEY' {machines.directory}/{name}/docker/volumes | xargs -0 cat"
        )
        for name in THREE
    ]
    authority = (operator.directory / ".replog/hosts/certificates/authority/ca.key").read_text()
    assert [each.count("BEGIN") for each in keys] == [1, 1, 1]
    assert len({authority, *keys}) == 4
    project = inventory.read(operator.directory).project
    search = f"docker exec {project} sh -c \"grep -rl 'PRIVATE KEY' /opt/app || true\""
    assert machines.shell("alpha", search) == ""


def check_a_teammate(first, teammate, machines):
    first.shell("echo 'AWS_SECRET_ACCESS_KEY=dum/my+' >>.replog/secrets.env")
    project = inventory.read(first.directory).project
    machines.shell("beta", f"docker rename {project} 0123456789ab_{project}")  # as Ctrl-C can leave it
    first.shell("replog compose upgrade --no-build")
    first.commit()
    teammate.shell(f"git clone -q {first.directory} .")
    teammate.follow("Work in a team")
    assert "dum/my+" not in teammate.shell(f"{' '.join(images.compose_command())} config")
    assert machines.shell("beta", f"docker exec {project} printenv AWS_SECRET_ACCESS_KEY") == "dum/my+\n"
    before = first.containers("alpha")
    teammate.shell("replog compose up")
    assert "--add-ca" in teammate.refusal("replog compose replace delta gamma")

    teammate.shell("sed -i s/delta/gamma/g replog-hosts.toml")  # as if it had missed the replacement
    assert "the cluster has node3 at delta:7001" in teammate.refusal("replog compose up")
    teammate.shell("rm replog-hosts.toml; replog init --hosts alpha,beta,delta")  # or had no file
    assert f"the cluster {project} has data" in teammate.refusal("replog compose up")
    assert (first.containers("alpha"), first.visit("home")) == (before, 5)

    machines.power_off("delta")  # a lost CA is noticed when a host must be replaced
    teammate.shell("git checkout replog-hosts.toml; replog init")
    teammate.follow("Replace the CA")
    assert first.visit("overlap") == teammate.visit("overlap") - 1
    teammate.shell("replog compose replace delta gamma")  # gamma has a container with the former code
    assert first.visit("overlap") == 3
    teammate.follow("Replace the CA", position=1)
    first.refusal("replog status --timeout 2")
    assert (teammate.voters(), teammate.visit("home")) == (at(*THREE), 6)
    assert len({machines.shell(name, f"docker inspect --format '{{{{.Image}}}}' {project}") for name in THREE}) == 1


def test_a_wrong_release_is_taken_back_while_a_host_is_broken(operators, machines):
    operator = operators[0]
    operator.follow("Start the cluster")
    operator.follow("Call the machines", position=1)
    operator.commit()
    machines.add("delta")
    project = inventory.read(operator.directory).project

    def level_and_image(name):
        """The wrong release has two lines with `lower`."""
        script = f"docker exec {project} sh -c 'echo $REPLOG_LOG_LEVEL; grep -c lower visits.py || true'"
        return machines.shell(name, script).split()

    with operator.traffic():
        operator.shell("echo REPLOG_LOG_LEVEL=warning >>replog.env")
        (operator.directory / "visits.py").write_text(CLASS + ADDED_COMMAND)
        operator.follow("Deploy a change")
        assert operator.shell("replog objects call Visits.size") == "1\n"
        machines.power_off("alpha")
        assert "--without alpha" in operator.refusal("replog compose rollback")
        assert "node1 | node1 on alpha" in operator.refusal("replog compose logs --tail 3")
        operator.shell("replog compose rollback --without alpha")
        assert [operator.visit(page) for page in ("page", "PAGE")] == [1, 1]
        machines.boot("alpha")
        assert level_and_image("alpha") == ["warning", "2"]
        operator.shell("replog compose up")
        machines.power_off("gamma")
        operator.follow("Replace a host")
        assert [level_and_image(name) for name in ("alpha", "beta", "delta")] == [["0"]] * 3

    releases = json.loads(operator.shell("replog compose history --json 2>/dev/null"))["releases"]
    assert [(each["dirty"], each["returns_to"]) for each in releases] == [(False, None), (True, None), (False, 1)]

    operator.follow("Back up and restore")
    operator.visit("page")
    machines.power_off("alpha")
    operator.shell("replog compose restore /backups/monday.rbk --without alpha")
    machines.boot("alpha")
    operator.shell("replog compose up")
    assert (operator.voters(), operator.visit("page")) == (at("alpha", "beta", "delta"), 2)

    staging = commands("compose", "Add a staging cluster", {"stage1,stage2,stage3": "alpha,beta,delta"})
    assert "staging" in operator.shell(staging)
    assert operator.shell("""replog objects call Visits.add '{"page": "page"}' --env staging""") == "1\n"


def test_the_shop_is_deployed_and_a_bad_release_of_it_is_rolled_back(site, machines, tmp_path):
    operator = Operator(tmp_path / "shop", *site)
    for name in ("shop.py", "web.py", "requirements.txt"):
        shutil.copy(SHOP / name, operator.directory)
    operator.shell("git init -q")
    operator.init("shop:objects --hosts alpha,beta,gamma")
    with (operator.directory / "compose.hosts.yaml").open("a") as file:
        file.write(re.search(r"(?s)```yaml\n(.*?)```", GUIDE)[1])
    operator.shell("echo TOKEN=good >>.replog/secrets.env")
    operator.commit()
    operator.shell("replog compose up")
    project = inventory.read(operator.directory).project

    def tokens(*hosts):
        script = "for each in $(docker ps --quiet); do docker exec $each sh -c 'echo $TOKEN $REPLOG_DISCARD'; done"
        return [word for name in hosts for word in machines.shell(name, script).split()]

    with operator.start(f"python -c {shlex.quote(CUSTOMER)} {' '.join(THREE)}", stdin=subprocess.PIPE) as customer:
        first = customer.stdout.readline()
        operator.shell("sed -i 's/Thank you/Many thanks/' shop.py")
        operator.commit()
        output = operator.shell("replog compose upgrade")
        megabytes = [float(each) for each in re.findall(r"Copying ([\d.]+) MB", output)]
        assert (len(megabytes), max(megabytes) < 5, len(output.splitlines()) < 50) == (3, True, True)
        commit = operator.shell("git rev-parse --short=12 HEAD").strip()

        operator.shell("sed -i 's/^        self.mails = mails/&\\n        self.coupons: int = 0/' shop.py")
        operator.shell("sed -i 's/^    return cached$/    logger.error(\"a bad release\"); raise KeyError/' web.py")
        operator.shell("echo TOKEN=wrong >.replog/secrets.env")
        assert "web on alpha fails its health check" in operator.refusal("replog compose upgrade")
        operator.shell("replog compose rollback --discard Shop.coupons")
        orders = [int(line) for line in (first + customer.communicate("stop\n")[0]).split()]

    assert (customer.returncode, orders) == (0, list(range(1, max(len(orders), 100) + 1)))
    assert tokens(*THREE) == ["good"] * 6
    assert f"project {project}, commit {commit}\n" in operator.shell("replog status")
    assert re.search(r"web@node1 \| .* a bad release", operator.shell("replog compose logs --release 3 web"))

    machines.add("delta")
    operator.follow("Replace a host")
    assert (tokens("gamma"), tokens("delta")) == ([], ["good"] * 2)


def test_problems_are_reported_before_a_node_exists(operators, machines):
    operator = operators[0]

    def refusal(hosts):
        operator.shell("rm -f replog-hosts.toml")
        operator.init(f"visits:Visits --hosts {hosts}")
        output = operator.refusal("replog compose up")
        for name in machines.running:
            assert operator.containers(name) + machines.shell(name, "docker volume ls --quiet") == ""
        return output

    machines.boot("delta")
    assert "delta: its host key is unknown" in refusal("alpha,beta,delta")
    machines.trust("delta")
    machines.destroy("delta")
    machines.boot("delta")
    assert "delta: its host key has changed" in refusal("alpha,beta,delta")
    assert "node3 on epsilon: " in refusal("alpha,beta,epsilon")
    assert "are the same machine" in refusal(f"alpha,beta,{ADDRESSES['beta']}")
    assert "cannot connect to gama on port 7001" in refusal("alpha,beta,gamma=gama")
    assert "beta leads to the wrong machine" in refusal("alpha=beta,beta=alpha,gamma")
    machines.shell("beta", "setsid -f python3 -m http.server 7001 --directory /run/sshd </dev/null >/dev/null 2>&1")
    assert "node2 on beta: port 7001 is not free" in refusal("alpha,beta,gamma")


def check_a_lost_ca_on_one_host(operator):
    """Compose does not create a volume again that the project has marked as kept."""
    compose = " ".join(images.compose_command())
    settings = env_file.parse((operator.directory / ".env").read_text())
    assert settings["REPLOG_KEEP_VOLUMES"] == "true"
    operator.shell(f"{compose} rm --force certificates; docker volume rm {settings['COMPOSE_PROJECT_NAME']}_authority")
    operator.refusal(f"{compose} up --detach")

    operator.shell(commands(DEPLOYMENT_REFERENCE, "A lost CA").replace("docker compose", compose))

    wait_for(lambda: len(operator.voters()) == 3)


def test_from_one_host_to_five_and_through_a_recovery(operators, machines):
    operator = operators[0]
    operator.init("visits:Visits")
    operator.shell("replog compose up")
    assert operator.visit("home") == 1
    check_a_lost_ca_on_one_host(operator)
    assert operator.visit("home") == 2

    operator.init("--hosts alpha,beta,gamma")
    assert "replog compose move" in operator.refusal("replog compose up")
    operator.interrupt("replog compose move", at="Copying the data of node2")
    assert "unfinished" in operator.refusal("replog compose up")
    operator.shell(f"replog compose unlock; {' '.join(images.compose_command())} up --detach")
    assert "replog.local.env" not in operator.shell("cat compose.yaml")
    operator.follow("Move a cluster from one host")
    assert "env_file: [replog.env, replog.local.env]" in operator.shell("cat compose.yaml")
    call = """replog objects call Visits.add '{"page": "home"}' -e alpha:7001 --certificates .replog/client"""
    assert int(operator.shell(call)) == 3
    operator.shell("replog compose move")  # a repetition must not copy the former data again
    assert operator.visit("home") == 4

    machines.add("delta")
    machines.add("epsilon")
    operator.shell("replog compose scale 5 --hosts delta,epsilon")
    assert operator.voters() == at(*NAMES)
    operator.shell("replog compose scale 3")
    assert (operator.voters(), operator.containers("delta")) == (at(*THREE), "")

    operator.shell("sed -i.old s/gamma/gone/g replog-hosts.toml")  # as if it had missed a dead host's replacement
    assert "the cluster has node3 at gamma:7001" in operator.refusal("replog compose upgrade")
    operator.shell("mv replog-hosts.toml.old replog-hosts.toml")

    machines.destroy("alpha")
    machines.power_off("gamma")
    wait_for(lambda: operator.shell("replog status --timeout 2", exit_code=1))
    machines.add("alpha")
    assert "replog compose recover" in operator.refusal("replog compose replace beta delta")  # it has the last copy
    operator.shell("replog compose recover; replog compose recover node2 --yes")
    operator.shell("replog compose replace node3 delta; replog compose up")
    assert (operator.voters(), operator.visit("home")) == (at("alpha", "beta", "delta"), 5)
