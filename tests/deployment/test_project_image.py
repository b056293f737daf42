"""The image's installation of ordinary projects, with the real pip in a virtual environment."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from replog.deploy.repack import write_wheel

pytestmark = pytest.mark.long

PROJECT = '[project]\nname = "shop"\nversion = "1"\n'
NEEDS = 'dependencies = ["python-slugify", "replog[age] @ git+file://localhost/nowhere/replog"]\n'
HATCH = '[build-system]\nrequires = ["hatchling"]\nbuild-backend = "hatchling.build"\n'
HATCH += "[tool.hatch.metadata]\nallow-direct-references = true\n"
SETUPTOOLS = '[build-system]\nrequires = ["setuptools"]\n'
EXTRAS = 'optional-dependencies = {web = ["python-slugify"], dev = ["not-available"]}\n'
CODE = "import slugify\n"
PROJECTS = {
    "an application": {"pyproject.toml": PROJECT + NEEDS, "shop.py": CODE, "other.py": ""},
    "an application in src": {"pyproject.toml": PROJECT + NEEDS, "src/shop.py": CODE},
    "hatch": {"pyproject.toml": PROJECT + NEEDS + HATCH, "src/shop/__init__.py": CODE},
    "requirements": {
        "requirements.txt": "-r more/base.txt\n",
        "more/base.txt": "python-slugify\n-e git+file://localhost/nowhere/fork#egg=replog\n",
        "pyproject.toml": "[tool.ruff]\n",
        "shop.py": CODE,
    },
    "itself as a requirement": {
        "requirements.txt": "-e .[Web]\n",
        "pyproject.toml": PROJECT + NEEDS.replace('"python-slugify", ', "") + EXTRAS + SETUPTOOLS,
        "src/shop/__init__.py": CODE,
    },
}
OLDEST_PIP = "pip==23.0.1"  # that of Debian 12
STEP = "import sys, pathlib; from replog.deploy.image import main; main(sys.argv[1], *map(pathlib.Path, sys.argv[2:]))"


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheels")
    write_wheel(directory)
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--dest", directory]
    wanted = ("pip", "setuptools", "hatchling", "python-slugify", f"{next(directory.glob('replog-*'))}[age]")
    subprocess.run([*download, *wanted], check=True)
    subprocess.run([*download, OLDEST_PIP], check=True)
    return directory


@pytest.fixture
def install(wheels, tmp_path, request):
    """Runs both steps without an index. Returns the first that fails, or an import of `shop`."""
    python, source = tmp_path / "venv/bin/python", tmp_path / "app"
    environment = {"PATH": os.environ["PATH"], "PIP_NO_INDEX": "1", "PIP_NO_COMPILE": "0"}
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--find-links", wheels]
    subprocess.run([*pip, getattr(request, "param", "pip"), next(wheels.glob("replog-*"))], check=True, env=environment)

    def run(files, steps=3):
        for name, text in files.items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_text(text)
        (early := tmp_path / "dependencies").mkdir()
        for name in files.keys() & {"pyproject.toml", "requirements.txt"}:
            (early / name).write_text(files[name])
        programs = [STEP, "dependencies", early, wheels], [STEP, "project", source, wheels], ["import shop"]
        for arguments in programs[:steps]:
            done = subprocess.run(
                [python, "-c", *arguments], cwd=source, env=environment, capture_output=True, text=True
            )
            if done.returncode:
                break
        return done

    return run


@pytest.mark.parametrize(
    ("install", "kind"), [*(("pip", kind) for kind in PROJECTS), (OLDEST_PIP, "hatch")], indirect=["install"]
)
def test_a_project_can_be_imported_with_its_dependencies(install, kind):
    done = install(PROJECTS[kind])

    assert done.returncode == 0, done.stdout + done.stderr


def test_a_project_that_needs_another_version_of_replog_is_refused(install):
    done = install({"pyproject.toml": PROJECT + 'dependencies = ["replog>=99"]\n'})

    assert (done.returncode, "replog>=99" in done.stdout + done.stderr) == (1, True)


def files_in(directory):
    return {path.relative_to(directory): path.is_file() and path.read_bytes() for path in directory.rglob("*")}


@pytest.mark.parametrize("kind", ["hatch", "requirements"])
def test_a_change_of_the_code_leaves_the_layer_of_the_libraries_as_it_is(install, wheels, tmp_path, kind):
    """The first step installs the dependencies of the one project, but not those of the other."""
    environment, built = {"PATH": os.environ["PATH"], "PIP_NO_INDEX": "1"}, []
    assert install(PROJECTS[kind], steps=1).returncode == 0
    for name in ("venv", "app"):
        shutil.copytree(tmp_path / name, tmp_path / "cached" / name, symlinks=True)
    for number in range(2):
        module = next(tmp_path.glob("app/**/shop/__init__.py"), tmp_path / "app/shop.py").with_name(f"v{number}.py")
        module.write_text("NEW = True\n")
        step = [STEP, "release", tmp_path / "app", wheels, release := tmp_path / f"release{number}"]
        subprocess.run([tmp_path / "venv/bin/python", "-c", *step], env=environment, check=True)
        built.append(files_in(tmp_path / "venv"))
        assert len([*release.rglob(module.name)]) == (2 if kind == "hatch" else 1)
        assert not [*release.rglob("slugify")]
        shutil.rmtree(tmp_path / "venv")
        shutil.copytree(tmp_path / "cached", tmp_path, symlinks=True, dirs_exist_ok=True)

    assert [path for path in {*built[0], *built[1]} if built[0].get(path) != built[1].get(path)] == []


PIN = "opentelemetry-api==1.38.0"


@pytest.mark.parametrize(
    "files",
    [
        {"requirements.txt": f"{PIN}\nprotobuf\n"},
        {"pyproject.toml": f'{PROJECT}dependencies = ["{PIN}"]\n{SETUPTOOLS}'},
        {"pyproject.toml": f'{PROJECT}dependencies = ["{PIN}"]\n[tool.uv]\nprerelease = "disallow"\n'},
    ],
    ids=["requirements", "package", "uv"],
)
def test_a_pin_that_replog_supports_is_installed(files, tmp_path):
    """replog's extras come first, and the newest SDK requires exactly the newest API."""
    write_wheel(wheels := tmp_path / "wheels")
    python, source = tmp_path / "venv/bin/python", tmp_path / "app"
    source.mkdir()
    for name, text in files.items():
        (source / name).write_text(text)
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    subprocess.run([python, "-m", "pip", "install", "--no-compile", f"{next(wheels.glob('*.whl'))}[otel]"], check=True)

    subprocess.run([python, "-c", STEP, "project", source, wheels], cwd=source, check=True, timeout=300)

    frozen = subprocess.check_output([python, "-m", "pip", "freeze"], text=True).lower().replace("_", "-").split()
    assert {PIN, PIN.replace("api", "sdk")} <= set(frozen)


@pytest.mark.parametrize("version", ["3.11", "3.15"])
def test_the_extras_that_every_image_gets_have_wheels(version, tmp_path):
    """The base images have no compiler."""
    subprocess.run([sys.executable, "-m", "replog_program", "init"], cwd=tmp_path, check=True)
    extras = re.search(r"(?m)^ && .*\.whl\)(\[.*\])", (tmp_path / "Dockerfile").read_text())[1]
    (wheel,) = tmp_path.glob(".replog/wheels/*.whl")

    download = [sys.executable, "-m", "pip", "download", "--quiet", "--only-binary=:all:", "--dest", tmp_path]
    assert subprocess.run([*download, "--python-version", version, f"{wheel}{extras}"]).returncode == 0
