"""The image has the packages that uv or Poetry would install, and no namesakes from the index."""

import os
import shutil
import site
import subprocess
import sys
import zipfile

import pytest

from replog.deploy.repack import write_wheel
from tests.deployment.test_project_image import PROJECT, STEP

pytestmark = pytest.mark.long
NEEDS = PROJECT + 'requires-python = ">=3.11"\ndependencies = ["Own_Lib"]\n'
UV = NEEDS + "[tool.uv.sources]\n"
POETRY = NEEDS + "[tool.poetry]\npackage-mode = false\n[tool.poetry.dependencies]\n"
POETRY_ONLY = POETRY.removeprefix(NEEDS) + 'python = "^3.11"\n'
WORKSPACE = UV + 'own-lib.workspace = true\n[tool.uv.workspace]\nmembers = ["libs/own*"]\n'
UV_INDEX = UV + 'own-lib.index = "own"\n[[tool.uv.index]]\nname = "own"\nurl = "ROOT/private"\nexplicit = true\n'
GIT = 'own-lib = {git = "ROOT/repository", branch = "main"}\n'


def publish(index, name, version, origin):
    (folder := index / name.replace("_", "-")).mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", f"print({origin!r})")
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        for file, text in {"METADATA": metadata, "WHEEL": "Wheel-Version: 1.0\n", "RECORD": ""}.items():
            wheel.writestr(f"{name}-{version}.dist-info/{file}", text)
    links = "".join(f'<a href="{each.name}">{each.name}</a>' for each in folder.glob("*.whl"))
    (folder / "index.html").write_text(f"<!DOCTYPE html>{links}")


def library(folder, name, code, more=""):
    folder.mkdir(parents=True)
    (folder / f"{name}.py").write_text(code)
    backend = '[build-system]\nrequires = ["flit_core"]\nbuild-backend = "flit_core.buildapi"\n'
    (folder / "pyproject.toml").write_text(f'{backend}{PROJECT.replace("shop", name)}description = ""\n{more}')


def commit(repository, code):
    (repository / "own_lib.py").write_text(code)
    for command in ("init -qb main", "add .", "-c user.name=t -c user.email=t@localhost commit -qm change"):
        subprocess.run(["git", *command.split()], cwd=repository, check=True)


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    write_wheel(directory := tmp_path_factory.mktemp("wheels"))
    pip, tools = [sys.executable, "-m", "pip", "--quiet"], ("uv", "poetry", "poetry-plugin-export")
    subprocess.run([*pip, "download", "--dest", directory, "flit_core", "uv"], check=True)
    subprocess.run([*pip, "install", "--no-compile", "--target", directory / "developer", *tools], check=True)
    (directory / "tools").mkdir()
    (directory / "tools/poetry").symlink_to(directory / "developer")  # installing it takes long
    return directory


@pytest.fixture
def build(wheels, tmp_path):
    """Returns what an import of `own_lib` prints in the image, or the output of a failed build."""
    source, python, index = tmp_path / "app", tmp_path / "venv/bin/python", tmp_path / "index"
    for name in ("own_lib", "base"):
        publish(index, name, "9", "index")
    publish(tmp_path / "private", "own_lib", "1", "private")
    library(source / "libs/base", "base", "print('local')")
    sources = '[tool.uv.sources]\nbase.path = "../base"\n'
    library(source / "libs/own", "own_lib", "import base", f'dependencies = ["base"]\n{sources}')
    library(tmp_path / "repository", "own_lib", "")
    commit(tmp_path / "repository", "print('git')")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "tests.pth").write_text(f"import site; site.addsitedir({site.getsitepackages()[0]!r})")
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "PIP_CONFIG_FILE": os.devnull}
    environment |= dict.fromkeys(("PIP_INDEX_URL", "UV_DEFAULT_INDEX"), index.as_uri())

    def build(pyproject, locker=None, requirements=None):
        (source / "pyproject.toml").write_text(pyproject.replace("ROOT", f"file://localhost{tmp_path}"))
        if locker:
            tools = environment | {"PYTHONPATH": str(wheels / "developer"), "UV_PYTHON": sys.executable}
            subprocess.run([python, "-m", locker, "lock"], cwd=source, env=tools, check=True)
            publish(index, "own_lib", "10", "newer than the lock")
            commit(tmp_path / "repository", "print('newer than the lock')")
        if requirements:
            (source / "requirements.txt").write_text(requirements)
        early = shutil.copytree(source, tmp_path / "early", ignore=shutil.ignore_patterns("libs"))
        steps = [STEP, "dependencies", early, wheels], [STEP, "project", source, wheels], ["import own_lib"]
        for step in steps:
            done = subprocess.run([python, "-c", *step], cwd=source, env=environment, capture_output=True, text=True)
            if done.returncode:
                return done.stdout + done.stderr
            assert "WARNING: the lock" not in done.stderr, done.stderr
        return done.stdout.strip()

    return build


@pytest.mark.parametrize(
    ("pyproject", "locker", "origin"),
    [
        pytest.param(WORKSPACE, None, "local", id="workspace"),
        pytest.param(WORKSPACE, "uv", "local", id="locked workspace"),
        pytest.param(UV + GIT, None, "git", id="git"),
        pytest.param(UV + GIT, "uv", "git", id="locked git"),
        pytest.param(UV_INDEX, None, "private", id="own index"),
        pytest.param(UV_INDEX, "uv", "private", id="locked own index"),
        pytest.param(NEEDS, "uv", "index", id="locked version"),
        pytest.param(POETRY + 'own-lib.path = "libs/own"\n', None, "local", id="poetry"),
        pytest.param(POETRY + GIT, "poetry", "git", id="locked poetry"),
        pytest.param(
            POETRY_ONLY + 'own-lib.path = "libs/own"\nbase.path = "libs/base"', "poetry", "local", id="poetry path"
        ),
    ],
)
def test_a_package_comes_from_its_declared_source(pyproject, locker, origin, build):
    assert build(pyproject, locker) == origin


@pytest.mark.parametrize("requirements", ["own-lib", "-e ./libs/own\n./libs/base"])
def test_the_sources_also_apply_to_a_requirements_file(requirements, build):
    assert build(WORKSPACE, requirements=requirements) == "local"


@pytest.mark.parametrize("line", ["-e own_lib", "--editable=own_lib[more]", '-e "./own_lib"'])
def test_an_editable_directory_is_no_name_in_the_index(line, build, tmp_path):
    library(tmp_path / "app/own_lib", "own_lib", "print('local')")

    assert build("", requirements=line) == "local"


def test_a_library_from_a_path_is_not_upgraded_from_the_index(build):
    assert "ERROR" in build(NEEDS.replace("Own_Lib", "Own_Lib>1"), requirements="./libs/own\n./libs/base")


def test_a_commit_in_the_requirements_is_not_replaced_by_the_projects_branch(build, tmp_path):
    subprocess.run(["git", "tag", "tested"], cwd=tmp_path / "repository", check=True)
    metadata = tmp_path / "repository/pyproject.toml"
    metadata.write_text(metadata.read_text().replace('version = "1"', 'version = "2"'))
    commit(tmp_path / "repository", "print('untested')")
    required = f"own-lib @ git+file://localhost{tmp_path}/repository"

    assert build(NEEDS.replace("Own_Lib", required), requirements=f"{required}@tested") == "git"


@pytest.mark.parametrize("home", [".", "replog-cluster"])
def test_a_server_gets_the_project_with_its_libraries_and_without_its_secrets(home, build, wheels, tmp_path):
    source, python = tmp_path / "app", tmp_path / "venv/bin/python"
    (source / "pyproject.toml").write_text(WORKSPACE)
    for name in ("shop.py", "s3.env", "n1/tls.key", *(["Dockerfile"] if home != "." else [])):
        (source / name).parent.mkdir(exist_ok=True)
        (source / name).write_text("import own_lib")
    subprocess.run([sys.executable, "-m", "replog_program", "init", "--systemd"], cwd=source, check=True)
    shutil.copy(next(wheels.glob("flit_core*")), source / home / ".replog/wheels")
    environment = {"PATH": os.environ["PATH"], "PIP_CONFIG_FILE": os.devnull}
    environment["PIP_INDEX_URL"] = (tmp_path / "index").as_uri()

    for _ in range(2):
        command = [python, "-m", "replog.deploy.image", "server", "."]
        subprocess.run(command, cwd=source / home, env=environment, check=True)

    assert subprocess.check_output([python, "-c", "import shop"], cwd="/", text=True) == "local\n"
    copied = {path.name for path in (tmp_path / "venv/app").rglob("*")}
    assert copied.isdisjoint({"s3.env", ".env", "tls.key", ".replog"})
    assert (source / home / ".replog/secrets.env").exists()


@pytest.mark.parametrize("source", ['path = "../elsewhere"', "workspace = true"])
def test_a_library_outside_of_the_build_context_fails_the_build(source, build):
    assert "own-lib has a local source that is not in the build context" in build(f"{UV}own-lib.{source}\n")
