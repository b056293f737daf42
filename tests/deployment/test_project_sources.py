"""The image has the packages that uv or Poetry would install, and no namesakes from the index."""

import base64
import hashlib
import os
import shutil
import site
import subprocess
import sys
import threading
import zipfile
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import replog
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


def publish(index, name, version, origin, requires=(), tag="py3-none-any", *, has_hashes=False):
    (folder := index / name.replace("_", "-")).mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(folder / f"{name}-{version}-{tag}.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", f"print({origin!r})")
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        metadata += "".join(f"Requires-Dist: {each}\n" for each in requires)
        for file, text in {"METADATA": metadata, "WHEEL": f"Wheel-Version: 1.0\nTag: {tag}\n", "RECORD": ""}.items():
            wheel.writestr(f"{name}-{version}.dist-info/{file}", text)
    digests = {each.name: f"#sha256={hashlib.sha256(each.read_bytes()).hexdigest()}" for each in folder.glob("*.whl")}
    links = "".join(f'<a href="{file}{digest if has_hashes else ""}">{file}</a>' for file, digest in digests.items())
    (folder / "index.html").write_text(f"<!DOCTYPE html>{links}")


def library(folder, name, code, more=""):
    folder.mkdir(parents=True)
    (folder / f"{name}.py").write_text(code)
    backend = '[build-system]\nrequires = ["flit_core"]\nbuild-backend = "flit_core.buildapi"\n'
    (folder / "pyproject.toml").write_text(f'{backend}{PROJECT.replace("shop", name)}description = ""\n{more}')


def commit(repository, code):
    (repository / "own_lib.py").write_text(code)
    for command in (
        "init -qb main",
        "add .",
        "-c user.name=t -c user.email=t@localhost commit --allow-empty -qm change",
    ):
        subprocess.run(["git", *command.split()], cwd=repository, check=True)


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    write_wheel(directory := tmp_path_factory.mktemp("wheels"))
    pip, tools = [sys.executable, "-m", "pip", "--quiet"], ("uv", "poetry")
    subprocess.run([*pip, "download", "--dest", directory, "flit_core", "uv"], check=True)
    subprocess.run([*pip, "install", "--no-compile", "--target", directory / "developer", *tools], check=True)
    (directory / "tools").mkdir()
    for tool in tools:  # installing them for each test takes long
        (directory / "tools" / tool).symlink_to(directory / "developer")
    return directory


class Index(SimpleHTTPRequestHandler):
    """Asks for a password once the directory has a file named `protected`."""

    def send_head(self):
        credentials = f"Basic {base64.b64encode(b'ann:p@ss').decode()}"
        if Path(self.directory, "protected").exists() and self.headers["Authorization"] != credentials:
            return self.send_error(401)
        return super().send_head()


@pytest.fixture
def served(tmp_path):
    """The URL of `tmp_path`. uv records an index in a directory as a path, and not as a URL."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Index, directory=tmp_path)) as server:
        (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.fixture
def build(wheels, tmp_path, served):
    """Returns what an import of `own_lib` prints in the image, or the output of a failed build."""
    source, python, index = tmp_path / "app", tmp_path / "venv/bin/python", tmp_path / "index"
    for name in ("own_lib", "base"):
        publish(index, name, "9", "index")
    publish(tmp_path / "private", "own_lib", "1", "private")
    (index / "flit-core").mkdir()
    backend = Path(shutil.copy(next(wheels.glob("flit_core-*")), index / "flit-core")).name
    (index / "flit-core/index.html").write_text(f'<!DOCTYPE html><a href="{backend}">{backend}</a>')
    library(source / "libs/base", "base", "print('local')")
    sources = '[tool.uv.sources]\nbase.path = "../base"\n'
    library(source / "libs/own", "own_lib", "import base", f'dependencies = ["base"]\n{sources}')
    library(tmp_path / "repository", "own_lib", "")
    commit(tmp_path / "repository", "print('git')")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    borrowed = f"{Path(replog.__file__).parents[1]}\nimport site; site.addsitedir({site.getsitepackages()[0]!r})"
    (packages / "tests.pth").write_text(borrowed)
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "PIP_CONFIG_FILE": os.devnull}
    environment["PIP_INDEX_URL"] = f"{served}/index"

    def build(
        pyproject,
        locker=None,
        requirements=None,
        *,
        locked_with=None,
        then=None,
        module="own_lib",
        only_dependencies=False,
        **settings,
    ):
        (source / "pyproject.toml").write_text(
            pyproject.replace("ROOT", f"file://localhost{tmp_path}").replace("SERVED", served)
        )
        if locker:
            tools = environment | {"PYTHONPATH": str(wheels / "developer"), "UV_PYTHON": sys.executable}
            tools["UV_DEFAULT_INDEX"] = locked_with or f"{served}/index"
            subprocess.run([python, "-m", locker, "lock"], cwd=source, env=tools, check=True)
            publish(index, "own_lib", "10", "newer than the lock")
            commit(tmp_path / "repository", "print('newer than the lock')")
        if requirements:
            (source / "requirements.txt").write_text(requirements)
        if then:
            then()
        shutil.rmtree(early := tmp_path / "early", ignore_errors=True)
        # The Dockerfiles of earlier releases do not copy `uv.toml` for the first step.
        shutil.copytree(source, early, ignore=shutil.ignore_patterns("libs", "vendor", "uv.toml"))
        steps = [STEP, "dependencies", early, wheels], [STEP, "project", source, wheels], [f"import {module}"]
        for step in steps[::2] if only_dependencies else steps:
            variables = environment | settings
            done = subprocess.run([python, "-c", *step], cwd=source, env=variables, capture_output=True, text=True)
            if done.returncode:
                return done.stdout + done.stderr
            build.warnings += [line for line in done.stderr.splitlines() if line.startswith("WARNING: the lock")]
        assert requirements or settings or then or not build.warnings
        if not only_dependencies:
            kept = "".join(path.read_text() for path in tmp_path.glob("venv/build-warnings.txt")).splitlines()
            assert {line.lower() for line in build.warnings} <= {line.lower() for line in kept}
        return done.stdout.strip()

    build.warnings = []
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
        pytest.param(POETRY_ONLY + 'own-lib.path = "libs/own"\nbase.path = "libs/base"', None, "local", id="poetry"),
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
    for tool in ("flit_core", "uv"):
        shutil.copy(next(wheels.glob(f"{tool}-*")), source / home / ".replog/wheels")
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


LINKS = '[tool.uv]\nfind-links = ["vendor/own-lib"]\n'
FOLDER_INDEX = UV + 'own-lib.index = "own"\n[[tool.uv.index]]\nname = "own"\nexplicit = true\n'
PINNED = NEEDS.replace("Own_Lib", "own-lib==9")
THROUGH_USER = NEEDS.replace("Own_Lib", "user")


@pytest.fixture
def vendor(tmp_path, build):
    """A folder of the project with a package whose name and version the default index has too."""
    publish(tmp_path / "app/vendor", "own_lib", "9", "vendor")
    publish(tmp_path / "index", "user", "1", "user", ["own-lib==9"])
    return tmp_path / "app/vendor"


@pytest.mark.parametrize(
    ("pyproject", "locker", "requirements"),
    [
        pytest.param(PINNED + LINKS, "uv", None, id="locked links"),
        pytest.param(PINNED + LINKS, None, None, id="links"),
        pytest.param(PINNED + LINKS, "uv", "own-lib==9", id="exported lock"),
        pytest.param(THROUGH_USER + LINKS, "uv", None, id="locked and indirect"),
        pytest.param(THROUGH_USER + LINKS, None, None, id="indirect"),
        pytest.param(FOLDER_INDEX + 'url = "vendor/own-lib"\nformat = "flat"\n', "uv", None, id="flat index"),
        pytest.param(PINNED + '[[tool.uv.index]]\nurl = "vendor"\n', "uv", None, id="index in a folder"),
    ],
)
def test_a_wheel_in_a_folder_is_not_replaced_by_its_namesake(pyproject, locker, requirements, build, vendor):
    assert build(pyproject, locker, requirements) == "vendor"


@pytest.mark.parametrize("locker", ["uv", None])
def test_the_folder_can_be_named_in_uv_toml_and_have_wheels_for_several_platforms(locker, build, vendor):
    publish(vendor, "own_lib", "9", "for Windows", tag="py3-none-win_amd64")
    (vendor.parent / "uv.toml").write_text(LINKS.removeprefix("[tool.uv]\n"))

    assert build(PINNED, locker) == "vendor"


def test_a_locked_wheel_from_a_page_of_links_comes_from_there(build, vendor, served):
    assert build(PINNED + LINKS.replace("vendor/own-lib", f"{served}/app/vendor/own-lib/"), "uv") == "vendor"


def test_a_locked_folder_outside_of_the_build_context_needs_its_wheel(build, vendor, wheels, tmp_path, request):
    refused = build(PINNED + LINKS, "uv", then=lambda: vendor.rename(tmp_path / "outside"))
    assert "own-lib has a local source that is not in the build context" in refused

    copy = shutil.copy(next(tmp_path.glob("outside/own-lib/*.whl")), wheels)
    request.addfinalizer(lambda: os.remove(copy))
    assert build(PINNED + LINKS) == "vendor"


@pytest.mark.parametrize("is_mirror", [True, False])
def test_the_default_index_replaces_that_of_the_lock_only_with_the_same_files(is_mirror, build, served, tmp_path):
    publish(tmp_path / "company", "own_lib", "9", "company", has_hashes=True)
    if is_mirror:
        shutil.copytree(tmp_path / "company", tmp_path / "index", dirs_exist_ok=True)

    result = build(PINNED, "uv", locked_with=f"{served}/company", then=lambda: shutil.rmtree(tmp_path / "company"))

    assert result == "company" if is_mirror else "the default index lacks files that uv.lock takes from" in result


def test_a_locked_package_that_the_default_index_lacks_comes_from_the_index_of_the_lock(build, served, tmp_path):
    publish(tmp_path / "company", "own_lib", "9", "company", has_hashes=True)

    assert build(PINNED, "uv", locked_with=f"{served}/company") == "company"


OVERRIDE = '[tool.uv]\noverride-dependencies = ["own-lib==1"]\n'
THROUGH_LIBRARY = NEEDS.replace("Own_Lib", "outer") + OVERRIDE + '[tool.uv.sources]\nouter.path = "libs/outer"\n'


@pytest.fixture
def older(tmp_path, build):
    """A version of `own_lib` that nothing allows, and packages that require the newer one."""
    publish(tmp_path / "index", "own_lib", "1", "older")
    publish(tmp_path / "index", "user", "1", "user", ["own-lib==9"])
    sources = '[tool.uv.sources]\nbase.path = "../base"\n'
    library(tmp_path / "app/libs/outer", "outer", "import base, own_lib", f'dependencies = ["base", "user"]\n{sources}')


@pytest.mark.parametrize("pyproject", [PINNED, THROUGH_USER], ids=["direct", "indirect"])
def test_an_override_in_the_lock_stays_in_force(pyproject, build, older):
    assert build(pyproject + OVERRIDE, "uv") == "older"


def test_an_override_also_applies_to_local_libraries_and_to_a_packaged_project(build, older, tmp_path):
    (tmp_path / "app/shop.py").write_text("import outer")
    backend = '[build-system]\nrequires = ["flit_core"]\nbuild-backend = "flit_core.buildapi"\n'
    pyproject = backend + THROUGH_LIBRARY.replace("dependencies = [", 'description = ""\ndependencies = [', 1)

    assert build(pyproject, "uv", module="shop").split() == ["local", "older"]


def test_an_excluded_dependency_stays_out(build, older):
    assert "No module named 'own_lib'" in build(THROUGH_USER + '[tool.uv]\nexclude-dependencies = ["own-lib"]\n', "uv")


@pytest.mark.parametrize("requirements", [None, "own-lib==1"])
def test_an_override_also_applies_without_the_lock(requirements, build, older):
    assert build(PINNED + OVERRIDE, requirements=requirements) == "older"


def test_a_locked_version_is_not_replaced_for_a_newer_requirement(build, older, tmp_path):
    def edit():
        (tmp_path / "app/pyproject.toml").write_text(PINNED)

    refused = build(PINNED.replace("==9", "==1"), "uv", then=edit)

    assert ("own-lib==1" in refused, "own-lib==9" in refused) == (True, True)
    assert build(PINNED, "uv") == "index"


def test_a_dependency_that_the_lock_lacks_is_added(build, older, tmp_path):
    def edit():
        (tmp_path / "app/pyproject.toml").write_text(PINNED.replace('["', '["base", "') + OVERRIDE)

    assert build(PINNED + OVERRIDE, "uv", then=edit, module="base, own_lib").split() == ["index", "older"]


def test_a_locked_version_that_replog_cannot_use_is_named(build, tmp_path):
    publish(tmp_path / "index", "typer", "0.0.1", "too old")

    refused = build(NEEDS.replace('"Own_Lib"', '"own-lib", "typer==0.0.1"'), "uv")

    assert "(constraint) typer==0.0.1" in refused
    assert "uv.lock" in refused


POETRY_INDEX = '[[tool.poetry.source]]\nname = "own"\nurl = "SERVED/private"\npriority = "explicit"\n'
POETRY_MIRROR = '[[tool.poetry.source]]\nname = "mirror"\nurl = "SERVED/index"\n'
POETRY_PRIVATE = POETRY + 'own-lib.source = "own"\n' + POETRY_INDEX + POETRY_MIRROR
POETRY_PLAIN = POETRY + POETRY_MIRROR
LOCKED = [pytest.param(NEEDS, "uv", id="uv"), pytest.param(POETRY_PLAIN, "poetry", id="poetry")]


def editor(path, old, new):
    return lambda: path.write_text(path.read_text().replace(old, new))


@pytest.mark.parametrize(("locker", "requirements"), [("poetry", None), (None, None), ("poetry", "own-lib")])
def test_poetry_takes_a_package_from_its_own_index(locker, requirements, build):
    assert build(POETRY_PRIVATE, locker, requirements) == "private"


@pytest.mark.parametrize(
    ("pyproject", "locker"),
    [(UV_INDEX.replace("ROOT", "SERVED"), "uv"), (POETRY_PRIVATE, "poetry")],
    ids=["uv", "poetry"],
)
def test_an_index_gets_its_credentials_from_the_variable_of_pip(pyproject, locker, build, served, tmp_path):
    index = f"{served.replace('//', '//ann:p%40ss@')}/private"

    assert build(pyproject, locker, then=(tmp_path / "protected").touch, PIP_INDEX_URL=index) == "private"


def test_the_default_index_stands_in_for_pypi_under_poetry(build):
    assert build(POETRY_ONLY + 'own-lib = "9"\n') == "index"


@pytest.mark.parametrize(("pyproject", "locker"), [*LOCKED, pytest.param(UV + GIT, "uv", id="git")])
def test_a_stale_lock_keeps_its_versions_and_gets_the_new_dependency(pyproject, locker, build, tmp_path):
    edit = editor(tmp_path / "app/pyproject.toml", '["Own_Lib"]', '["Own_Lib", "base"]')

    origins = build(pyproject, locker, then=edit, module="own_lib, base").split()

    assert origins == ["git" if GIT in pyproject else "index", "index"]


def test_a_stale_lock_of_poetry_that_contradicts_the_project_is_named(build, tmp_path):
    refused = build(POETRY_PLAIN, "poetry", then=editor(tmp_path / "app/pyproject.toml", "Own_Lib", "own-lib>9"))

    assert "poetry.lock has own-lib 9, but pyproject.toml needs 10" in refused


def test_the_locked_commit_of_a_url_in_the_dependencies_stays(build, tmp_path):
    edit = editor(tmp_path / "app/pyproject.toml", '["own', '["base", "own')

    assert build(NEEDS.replace("Own_Lib", "own-lib @ git+ROOT/repository@main"), "uv", then=edit) == "git"


@pytest.mark.parametrize(("pyproject", "locker"), [*LOCKED, (NEEDS + '[tool.uv]\nresolution = "lowest"\n', None)])
def test_packages_from_an_index_are_installed_before_the_code_is_copied(pyproject, locker, build):
    assert build(pyproject, locker, only_dependencies=True) == "index"


@pytest.mark.parametrize("source", ['path = "../replog"', 'git = "ROOT/nowhere"'])
def test_a_source_of_replog_is_not_followed(source, build):
    pyproject = WORKSPACE.replace('["Own_Lib"]', '["Own_Lib", "replog"]')

    assert build(pyproject.replace("own-lib.work", f"replog.{source}\nown-lib.work")) == "local"


def test_a_stale_lock_gets_a_new_member_of_the_workspace(build, tmp_path):
    edit = editor(tmp_path / "app/pyproject.toml", "dependencies = []", 'dependencies = ["own-lib"]')

    assert build(WORKSPACE.replace('"Own_Lib"', ""), "uv", then=edit) == "local"


def test_a_commit_in_the_requirements_is_not_replaced_by_the_branch_in_the_sources(build, tmp_path):
    subprocess.run(["git", "tag", "tested"], cwd=tmp_path / "repository", check=True)
    commit(tmp_path / "repository", "print('untested')")

    assert build(UV + GIT, requirements=f"own-lib @ git+file://localhost{tmp_path}/repository@tested") == "git"


@pytest.mark.parametrize(
    ("pyproject", "locker", "format_of_lock"),
    [
        (UV + 'replog.path = "../replog"\n', "uv", ""),
        (POETRY + 'replog.path = "../replog"\n' + POETRY_MIRROR, "poetry", "2.1"),
        (POETRY + 'replog.path = "../replog"\n' + POETRY_MIRROR, "poetry", "2.0"),
    ],
    ids=["uv", "poetry 2", "poetry 1"],
)
def test_a_lock_with_replog_gives_its_other_packages(pyproject, locker, format_of_lock, build, tmp_path):
    library(tmp_path / "replog", "replog", "raise ImportError", 'dependencies = ["own-lib"]\n')

    def leave_the_checkout_behind():
        shutil.rmtree(tmp_path / "replog")
        editor(tmp_path / f"app/{locker}.lock", 'lock-version = "2.1"', f'lock-version = "{format_of_lock}"')()

    pyproject = pyproject.replace("Own_Lib", "replog")
    assert build(pyproject, locker, then=leave_the_checkout_behind, module="replog.deploy, own_lib") == "index"


@pytest.mark.parametrize(("pyproject", "locker"), LOCKED)
def test_a_locked_project_that_needs_another_version_of_replog_is_refused(pyproject, locker, build, tmp_path):
    publish(tmp_path / "index", "replog", "99", "another replog")

    assert "replog>=99" in build(pyproject.replace("Own_Lib", "replog>=99"), locker)


@pytest.mark.parametrize(("pyproject", "locker"), LOCKED)
def test_the_users_wheel_replaces_the_locked_version(pyproject, locker, build, wheels, tmp_path, request):
    publish(tmp_path / "compiled", "own_lib", "9", "compiled by the user")
    copy = shutil.copy(next(tmp_path.glob("compiled/*/*.whl")), wheels)
    request.addfinalizer(lambda: os.remove(copy))

    assert build(pyproject, locker) == "compiled by the user"


@pytest.mark.parametrize("locker", ["poetry", None])
def test_poetry_takes_the_wheel_of_a_library_outside_of_the_build_context(locker, build, wheels, tmp_path, request):
    pyproject = POETRY + 'own-lib.path = "../repository"\n' + POETRY_MIRROR
    refused = build(pyproject, locker, then=lambda: shutil.rmtree(tmp_path / "repository"))
    assert "own-lib has a local source that is not in the build context" in refused

    copy = shutil.copy(next(tmp_path.glob("private/*/*.whl")), wheels)
    request.addfinalizer(lambda: os.remove(copy))
    assert build(pyproject) == "private"


def test_a_development_group_may_need_what_the_build_cannot_reach(build, tmp_path):
    library(tmp_path / "outside", "helper", "")
    pyproject = UV + 'helper.path = "../outside"\n[dependency-groups]\ndev = ["helper"]\n'
    pyproject = pyproject.replace("[tool.uv.sources]", '[tool.uv]\nrequired-version = ">0.1"\n[tool.uv.sources]')

    def leave_behind():
        shutil.rmtree(tmp_path / "outside")
        editor(tmp_path / "app/pyproject.toml", ">0.1", "==0.5.0")()

    assert build(pyproject, "uv", then=leave_behind) == "index"


def test_without_an_index_pip_installs_the_workspace_and_reports_the_lock(build):
    assert build(WORKSPACE, "uv", PIP_NO_INDEX="1") == "local"
    assert ["uv.lock is not used" in line for line in build.warnings] == [True]


@pytest.mark.parametrize("name", ["pdm.lock", "pylock.toml", "Pipfile.lock"])
def test_the_lock_of_another_tool_is_reported(name, build, tmp_path):
    assert build(NEEDS, then=(tmp_path / "app" / name).touch) == "index"
    assert [f"{name} is not used" in line for line in build.warnings] == [True]


def test_a_lock_beside_a_requirements_file_is_reported(build):
    assert build(NEEDS, "uv", "own-lib==10") == "newer than the lock"
    assert ["uv.lock is not used, since requirements.txt" in line for line in build.warnings] == [True]
