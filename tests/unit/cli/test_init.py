"""`replog init`. tests/containers/test_compose_tutorial.py runs what it writes."""

import json
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import yaml
from packaging.utils import parse_wheel_filename
from packaging.version import Version

from replog import __version__
from replog.deploy import env_file, layout, repack
from replog.deploy.host import Host, Result
from replog.server.config_file import load
from replog.server.local import LocalCluster
from tests import ROOT

COMMITTED = {".dockerignore", ".gitignore", "Dockerfile", "compose.yaml", "replog.env"}


@pytest.fixture
def init(replog, tmp_path, monkeypatch):
    """Runs the command in a directory below `tmp_path`, and returns the variables of its `.env`."""
    monkeypatch.setattr("replog.deploy.scaffold.write_wheel", lambda directory: None)
    monkeypatch.setattr("replog.cli.init.taken_port", lambda first, count: None)

    def run(*arguments, directory="a/shop", home="."):
        (tmp_path / directory).mkdir(parents=True, exist_ok=True)
        monkeypatch.chdir(tmp_path / directory)
        done = replog("init", *arguments)
        assert done.code == 0, done.err
        return variables(f"{home}/.env")

    (tmp_path / "a/shop").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "a/shop")
    return run


def variables(path):
    return env_file.parse(Path(path).read_text())


def files():
    return {path.as_posix(): path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def git(*arguments):
    return subprocess.check_output(["git", *arguments], text=True)


@pytest.mark.parametrize(
    ("arguments", "app"),
    [([], "kv"), (["sql"], "sql"), (["a:B", "q=replog.objects:Queue[str]"], "a:B,q=replog.objects:Queue[str]")],
)
def test_every_node_gets_valid_settings(init, arguments, app):
    init(*arguments)

    services = yaml.safe_load(Path("compose.yaml").read_text())["services"]
    for node in (f"node{number}" for number in range(1, 6)):
        given = variables("replog.env") | services[node]["environment"] | {"REPLOG_DATA_DIR": "data"}
        loaded = load(None, given)
        assert (loaded.node.node_id, loaded.process.app) == (node, app)
    assert {each["pull_policy"] for each in services.values()} == {"never"}


@pytest.mark.parametrize("app", ["visits", "a:B[$HOME]", "a:B,\nc:D"])
def test_an_invalid_application_writes_nothing(init, replog, app):
    assert (replog("init", app).code, files()) == (2, {})


def test_a_missing_module_is_named(init, replog):
    Path("src/shop").mkdir(parents=True)

    Path("src/shop/orders.py").write_text("class Orders: ...")
    assert replog("init", "shop.orders:Orders").err == ""
    assert "shpo" in replog("init", "shpo.orders:Orders").err


def test_git_takes_nothing_that_belongs_to_one_clone(init):
    git("init", "-q")
    Path(".gitignore").write_text("*.env\nown")
    init()
    for name in (".replog/client/tls.key", "replog-backups/one.rbk", "backup.key", "own"):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).touch()

    assert set(git("ls-files", "--others", "--exclude-standard").split()) == COMMITTED


def test_the_next_step_under_systemd_is_named(init, replog):
    init("sql")
    assert "systemd" not in replog("init").out
    assert 'follow "Servers with systemd"' in replog("init", "--systemd").out
    assert "\n## Servers with systemd\n" in (ROOT / "docs/deployment.md").read_text()


def test_a_repetition_keeps_every_edit(init, replog):
    init("sql", "--systemd")
    for name in (*COMMITTED, "replog.service", ".replog/secrets.env"):
        Path(name).write_text(Path(name).read_text().replace("backup.key\n", "") + "# edited\n")
    before = files()

    report = json.loads(replog("init", "--systemd", "--json").out)

    assert (files(), report["app"], set(report["files"].values())) == (before, "sql", {"kept"})


def test_the_objects_change_only_in_unedited_settings(init, replog):
    init("a:B")
    Path("replog.env").write_text(Path("replog.env").read_text() + "# my note\n")
    assert json.loads(replog("init", "a:B", "a:C", "--json").out)["files"]["replog.env"] == "replaced"
    assert variables("replog.env")["REPLOG_APP"] == "a:B,a:C"
    assert "# my note" in Path("replog.env").read_text()
    Path("replog.env").write_text("REPLOG_APP=a:B\nREPLOG_LOG_LEVEL=debug\n")
    before = files()

    done = replog("init", "sql", "a:D", "--helm")

    assert (done.code, "REPLOG_APP" in done.err, files()) == (2, True, before)


def test_a_clone_or_a_copy_gets_its_own_names_and_a_moved_directory_keeps_them(init, tmp_path):
    first = init()
    shutil.copytree(tmp_path / "a", tmp_path / "copy")
    others = [init(directory="b/shop"), init(directory="copy/shop")]
    (tmp_path / "a").rename(tmp_path / "moved")

    assert init(directory="moved/shop") == first
    assert len({value for each in (first, *others) for value in each.values()}) == 9


def test_every_file_that_is_created_or_changed_is_reported(replog, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("replog.deploy.scaffold.write_wheel", write_small_wheel)
    Path(".env").write_text("DATABASE_URL=sqlite://\n")
    Path(layout.WHEELS).mkdir(parents=True)
    Path(layout.WHEELS, "replog-0.1-py3-none-any.whl").touch()

    for arguments in ([], ["--sample", "--systemd"], ["sql", "events", "--monitoring"], []):
        before = files()
        reported = json.loads(replog("init", *arguments, "--json").out)["files"]

        after = files()
        changed = {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
        assert {name for name, outcome in reported.items() if outcome != "kept" and not Path(name).is_dir()} == changed


def write_small_wheel(directory):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    (directory / "replog-1.0-py3-none-any.whl").touch()


@pytest.mark.parametrize("dotenv", [None, "DATABASE_URL=sqlite://\n"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("src/shop/config.py", "from pydantic_settings import BaseSettings"),
        ("pyproject.toml", 'dependencies = ["pydantic-settings>=2"]'),
        ("requirements.txt", "pydantic-settings"),
    ],
)
def test_an_application_with_pydantic_settings_keeps_its_dotenv(init, name, text, dotenv):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)
    if dotenv:
        Path(".env").write_text(dotenv)

    assert init(home="replog-cluster")

    assert Host().read(".env") == dotenv


def test_a_library_in_a_virtual_environment_does_not_move_the_deployment(init):
    Path("venv/lib").mkdir(parents=True)
    Path("venv/pyvenv.cfg").touch()
    Path("venv/lib/other.py").write_text("import pydantic_settings")

    assert init()


def test_a_clone_is_warned_if_the_project_has_adopted_pydantic_settings_since(init, replog):
    init()
    Path(".env").unlink()
    Path("config.py").write_text("import pydantic_settings")

    assert 'extra="ignore"' in replog("init").err


def test_the_backups_are_outside_of_the_repository(init, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "my #1 $data"))

    recorded = init()

    backups = layout.kept_directory(recorded["COMPOSE_PROJECT_NAME"]) / "backups"
    assert (recorded["REPLOG_BACKUP_VOLUME"], backups.is_dir()) == (str(backups), True)
    services = yaml.safe_load(Path("compose.yaml").read_text())["services"]
    mounts = [each for service in services.values() for each in service["volumes"] if ":/backups" in each]
    assert mounts == ["${REPLOG_BACKUP_VOLUME:-./replog-backups}:/backups:z"] * 6


def test_a_lost_project_gets_its_backups_back(init, replog, monkeypatch):
    former = init()
    Path(".env").unlink()
    assert init() != former
    monkeypatch.setattr(Host, "run", lambda *_, **__: Result(0, ""))

    assert replog("compose", "setup", former["COMPOSE_PROJECT_NAME"]).code == 0

    assert variables(".env") == former


def test_backups_that_are_in_the_repository_already_stay_in_use(init):
    Path("replog-backups").mkdir()

    assert "REPLOG_BACKUP_VOLUME" not in init()


def apps():
    return {home: layout.app_of(Host(), home) for home in layout.homes(Host())}


def test_a_project_that_may_be_running_is_told_how_to_deploy_new_files(init, replog):
    init("kv")
    Path("Dockerfile").unlink()

    assert "If it runs already, deploy these files with: replog compose upgrade" in replog("init").out


def test_each_service_gets_a_directory_a_project_and_ports(init, replog):
    Path("shop.py").write_text("import replog\nclass Store(replog.StateMachine): ...\nclass Visits: ...")

    done = replog("init", "sql", "shop:Visits", "shop:Store", "jobs=replog.objects:Queue[str]")

    objects = "shop:Visits,jobs=replog.objects:Queue[str]"
    assert apps() == {"replog-objects": objects, "replog-sql": "sql", "replog-store": "shop:Store"}
    assert "cd replog-store && replog compose up" in done.out
    assert len({variables(f"{home}/.env")["COMPOSE_PROJECT_NAME"] for home in apps()}) == 3
    assert len({each for home in apps() for each in layout.access_to(Host(), home).endpoints}) == 9
    assert {f"{home}/.replog" for home in apps()} <= set(Path(".dockerignore").read_text().split())
    assert not Path(".env").exists()


@pytest.mark.parametrize("first", ["kv", "sql", "a:B"])
def test_a_further_service_leaves_the_first_one_alone(init, replog, first):
    init(first)
    before = files()

    assert replog("init", first, "events").code == replog("init", "events").code == 0

    assert apps() == {".": first, "replog-events": "events"}
    assert {name for name, content in files().items() if before.get(name, content) != content} == {".dockerignore"}
    assert variables("replog-events/.env")["REPLOG_PORT_1"] == "7011"


@pytest.mark.parametrize("use", ["", "start", "commit", "name"])
def test_the_default_service_is_replaced_until_it_is_used(init, use):
    git("init", "-q")
    init()
    init()
    if use == "start":
        Path(".replog/client/tls.crt").touch()
    elif use == "commit":
        git("add", "-A")
    elif use == "name":
        init("kv")

    init("sql", "events")

    assert apps() == {"replog-events": "events"} | ({".": "kv", "replog-sql": "sql"} if use else {".": "sql"})


def test_one_other_name_replaces_the_only_service_as_it_always_has(init, replog):
    init("sql")

    advice = replog("init", "events").out.partition("To run both, use: ")[2]

    assert apps() == {".": "events"}
    for command in advice.split(" && "):
        init(*command.split()[2:])
    assert apps() == {".": "sql", "replog-events": "events"}


def test_a_bare_command_sets_up_every_service_of_a_clone(init, replog):
    git("init", "-q")
    replog("init", "sql", "events")
    git("add", "-A")
    git("clean", "-xdfq")
    Path("replog-sql/.replog").mkdir()
    Path("replog-sql/.replog/secrets.env").touch()
    Path("replog-sql/compose.yaml").unlink()  # to get the current one

    report = json.loads(replog("init", "--json").out)

    assert [(each["directory"], each["endpoint"]) for each in report["services"]] == [
        ("replog-events", "127.0.0.1:7001"),
        ("replog-sql", "127.0.0.1:7011"),
    ]
    assert git("status", "--porcelain").count("A  ") == len(git("status", "--porcelain").splitlines())


def test_other_directories_are_no_homes(init, replog):
    init("sql", directory="a/shop/replog-sql")  # another project
    init("events")
    Path("replog-notes").touch()

    replog("init", "events", "sql")

    assert apps() == {".": "events", "replog-sql-2": "sql"}


def test_no_service_is_added_inside_the_directory_of_another(init, replog, monkeypatch):
    replog("init", "sql", "events")
    monkeypatch.chdir("replog-sql")

    assert (replog("init", "sql", "kv").code, replog("init", "--monitoring").code) == (2, 0)


def test_a_second_cluster_gets_free_ports(init, monkeypatch):
    monkeypatch.setattr("replog.cli.init.taken_port", lambda first, count: first if first == 7001 else None)

    assert init().items() >= {("REPLOG_PORT_1", "7011"), ("REPLOG_PORT_5", "7015")}


@pytest.mark.parametrize("own", ["docker-compose.yml", "compose.yaml", "Dockerfile", ".env"])
def test_a_repository_that_uses_docker_keeps_its_project(init, replog, own):
    Path(own).write_text("# ours\n")
    git("init", "-q")
    git("add", own)

    assert init(home="replog-cluster") == init(home="replog-cluster")

    assert {path.name for path in Path().iterdir()} == {own, ".git", ".dockerignore", "replog-cluster"}
    assert Path(own).read_text() == "# ours\n"
    build = yaml.safe_load(Path("replog-cluster/compose.yaml").read_text())["services"]["certificates"]["build"]
    assert Path("replog-cluster", build["context"], build["dockerfile"]).exists()


def test_the_ignore_rules_suit_a_repository_with_its_own_image(init, replog):
    Path("Dockerfile").write_text("COPY . .\n")
    Path(".dockerignore").write_text("**/Dockerfile*\n")

    done = replog("init")

    assert ".dockerignore now keeps .git, *.env, .env.* and keys out of your other images too" in done.err
    assert "!replog-cluster/Dockerfile" in Path(".dockerignore").read_text().split()


def test_a_virtual_environment_may_be_called_env(init):
    Path(".env").mkdir()

    assert init(home="replog-cluster")


def test_the_options_write_the_files_of_the_checkout(init):
    init("sql", "--systemd", "--monitoring", "--helm")

    written, chart = files(), ROOT / "cluster/helm/replog"
    assert written["replog.service"] == (ROOT / "cluster/systemd/replog.service").read_bytes()
    assert load("replog.toml", {}).process.app == "sql"
    assert written["replog-monitoring/alerts.yml"] == (ROOT / "cluster/monitoring/alerts.yml").read_bytes()
    assert yaml.safe_load(written["replog-chart/values.yaml"])["app"] == "sql"
    assert {f"replog-chart/{path.relative_to(chart)}" for path in chart.rglob("*") if path.is_file()} <= written.keys()


@pytest.mark.long
def test_the_sample_passes_its_test(init):
    init("--sample")

    done = subprocess.run([sys.executable, "-Pm", "pytest", "-q"], capture_output=True, text=True, timeout=200)

    assert "1 passed" in done.stdout, done.stdout
    assert variables("replog.env")["REPLOG_APP"] == "visits:Visits"


@pytest.mark.long
def test_the_wheel_replaces_a_former_one_and_is_reproducible(tmp_path):
    for name in ("replog-0.1-py3-none-any.whl", "replog_plugin-1-py3-none-any.whl"):
        (tmp_path / name).touch()

    repack.write_wheel(tmp_path)
    (wheel,) = tmp_path.glob("replog-*")
    first = wheel.read_bytes()
    repack.write_wheel(tmp_path)

    assert (wheel.read_bytes() == first, len([*tmp_path.iterdir()])) == (True, 2)
    assert parse_wheel_filename(wheel.name)[1] == Version(__version__)
    with zipfile.ZipFile(wheel) as archive:
        assert archive.read("replog_program.py") == (ROOT / "replog_program.py").read_bytes()


@pytest.mark.parametrize(
    ("machine", "warning"),
    [("depot.model:Depot", ""), ("depot.modle:Depot", "depot.modle"), ("depot.model:Depo", "Depo")],
)
def test_a_mistyped_module_or_class_is_noticed_without_an_import(replog, tmp_path, monkeypatch, machine, warning):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "src/depot").mkdir(parents=True)
    (tmp_path / "src/depot/model.py").write_text("import only_in_the_image\nclass Depot: ...")

    done = replog("init", machine)

    assert (done.code, warning in done.err, bool(done.err)) == (0, True, bool(warning))


@pytest.mark.parametrize(
    "command",
    ["status", *(f"cert {each} --dir .replog/hosts" for each in ("client web --role writer", "revoke web", "renew"))],
)
def test_a_clone_without_the_ca_of_its_hosts_is_not_told_to_create_one(command, init, replog):
    init("sql", "--hosts", "alpha,beta,gamma")

    done = replog(*command.split())

    assert done.code
    advice = " ".join(done.err.split())
    assert "replog compose up" in advice
    assert "copy .replog/hosts/certificates/authority" in advice
    assert "cert ca" not in advice
    assert Path(".replog/hosts/certificates").is_dir()


def test_the_build_gets_the_settings_of_a_mirror(init):
    init("sql")

    arguments = yaml.safe_load(Path("compose.yaml").read_text())["services"]["certificates"]["build"]["args"]

    assert {"PIP_INDEX_URL", "PIP_TRUSTED_HOST"} <= set(arguments)
    assert [name for name in arguments if f"\nARG {name}" not in Path("Dockerfile").read_text()] == []


DATA = [
    "backups/shop-20270108T120000Z-9f41c2.rbk",
    "a/b/before upgrade.rbk",
    "copies/shop-20270108T120000Z-9f41c2/files/0123abcd",
    "rehearsal/n1/data/wal/00000000000000000001.wal",
    "rehearsal/n1/data/state_machine/database.sqlite",
    "embedded/snapshots/00000000000000000095-2.snap",
    "embedded/replaced/diverged.snap",
]
CODE = ["state_machine/app.py", "wal/reader.py", "tests/snapshots/page.snap", "backups/restore.py"]


@pytest.mark.parametrize("has_older_rules", [False, True])
def test_backups_and_data_stay_out_of_git_and_the_image_wherever_they_are(init, has_older_rules):
    git("init", "-q")
    for name in (".gitignore", ".dockerignore") if has_older_rules else ():
        Path(name).write_text("# replog: keys\nbackup.key\n")
    for name in DATA + CODE:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).touch()

    init()
    init()

    for rules in (".gitignore", ".dockerignore"):  # these patterns mean the same to both
        listed = git("ls-files", "--others", f"--exclude-from={rules}").splitlines()
        assert {*listed} & {*DATA, *CODE} == {*CODE}
        assert Path(rules).read_text().count("**/*.rbk\n") == 1


def test_a_local_cluster_hides_its_nodes_from_git_in_any_project(tmp_path):
    git("init", "-q", tmp_path)
    (node,) = LocalCluster.create(str(tmp_path / "rehearsal"), 1).nodes.values()
    Path(node.data_dir).mkdir(exist_ok=True)
    Path(node.data_dir, "hard_state").touch()

    assert git("-C", tmp_path, "ls-files", "--others", "--exclude-standard").split() == ["rehearsal/cluster.json"]
