"""The code version changes with the application's code, and with nothing else."""

from __future__ import annotations

import compileall
import importlib
import os
import re
import sqlite3
import subprocess
import sys
import zipapp
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from replog.cluster_version import VERSION_13, VERSION_14
from replog.errors import ConfigError
from replog.events import EventLogService
from replog.kv.store import KeyValueStore
from replog.node.code_version import identify_code
from replog.node.fingerprint.wiring import Wiring
from replog.server import config_file
from replog.sqlite import SQLService
from replog.statemachine.hooks import NullMachine
from tests import ROOT

PYTHON = f"python-{sys.version_info[0]}.{sys.version_info[1]}"
SHOP = """
import dataclasses, importlib, typing
import replog, vendor
from replog.objects.machine import ObjectMachine
from shop_base import Base
from pricing.rules import rounded
if typing.TYPE_CHECKING:
    import unrelated
RATE = 19
CACHE = {}

class Shop(Base):
    def apply(self, entry):
        from spaces.inner import lazy
        import colorsys
        importlib.import_module("plugin")
        return rounded(RATE + 1) in {"a", "b", "c"}

class Other(Shop): pass

@dataclasses.dataclass
class Mail:
    to: str

class Cart(replog.Replicated):
    @replog.command
    def add(self) -> None: pass
    @replog.migration(2, previous=lambda: importlib.import_module("old" + "_cart").Cart())
    def migrate(self, old): pass

if __name__ in ("__main__", "__mp_main__"):
    from replog.node.code_version import identify_code
    print(identify_code(Shop(), "").version, flush=True)
if __name__ == "__main__":
    import multiprocessing, sys
    if "spawn" in sys.argv:
        multiprocessing.get_context("spawn").Process().start()
"""
BASE = """
import replog
class Base(replog.StateMachine):
    def apply(self, entry): return b"base"
    def snapshot(self): pass
    def restore(self, source): pass

class Wrapper(Base):
    __slots__ = ("inner",)
    def __init__(self, inner): self.inner, self.cycle = inner, self
"""
OWN = {
    "shop.py": SHOP,
    "shop_base.py": BASE,
    "old_cart.py": "import replog\nclass Cart(replog.Replicated):\n @replog.command\n def add(self): return 1\n",
    "pricing/__init__.py": "",
    "pricing/rules.py": "from . import digits\ndef rounded(x): return round(x, digits.N)\n",
    "pricing/digits.py": "N = 1\n",
    "spaces/inner/lazy.py": "N = 1\n",
    "plugin.py": "N = 1\n",
    "colorsys.py": "N = 1\n",
    "unrelated.py": "N = 1\n",
}
VENDOR = {
    "vendor/__init__.py": "",
    "vendor/deep.py": "N = 1\n",
    "vendor-0.dist-info/METADATA": "Name: vendor\nVersion: 1\n",
    "vendor-0.dist-info/RECORD": "vendor/__init__.py,,\nvendor/deep.py,,\n",
}
FILES = OWN | VENDOR
Version = Callable[..., Any]


def code_version(machine: Any, label: str) -> str:
    return identify_code(machine, label).version


def write(root: Path, files: Mapping[str, str]) -> Path:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(text.encode())
    return root


def edited(name: str, old: str, new: str) -> dict[str, str]:
    assert old in FILES[name]
    return FILES | {name: FILES[name].replace(old, new)}


@pytest.fixture
def version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Version:
    """Loads the files from a new directory, and returns the version of the expression `machine`."""
    numbers, top_level = count(), {re.split("[./]", name)[0] for name in [*WIRED, "program"]}
    for name in top_level:
        monkeypatch.delitem(sys.modules, name, raising=False)

    def load(
        files: Mapping[str, str], machine: str = "Shop()", *, compiled: bool = False, field: str = "version"
    ) -> Any:
        root = write(tmp_path / str(next(numbers)) / "site-packages", files)
        if compiled:
            compileall.compile_dir(root, legacy=True, quiet=1)
            for name in OWN:
                (root / name).unlink()
        sys.path.insert(0, str(root))
        try:
            made = eval(machine, vars(importlib.import_module("shop")) | vars(sys.modules["shop_base"]))
            before = set(sys.modules)
            found = getattr(identify_code(made, ""), field)
            assert set(sys.modules) == before
            return found
        finally:
            sys.path.remove(str(root))
            for name in [name for name in sys.modules if name.partition(".")[0] in top_level]:
                del sys.modules[name]

    return load


@pytest.mark.parametrize("compiled", [False, True])
@pytest.mark.parametrize(
    "edit",
    [
        ("shop.py", "+ 1", "+ 2"),
        ("shop.py", "19", "20"),
        ("shop_base.py", 'b"base"', 'b""'),
        ("pricing/digits.py", "1", "2"),
        ("spaces/inner/lazy.py", "1", "2"),
        ("vendor-0.dist-info/METADATA", "1", "2"),
        ("vendor/deep.py", "1", "2"),
    ],
    ids=str,
)
def test_an_edit_changes_the_version(version: Version, edit: tuple[str, str, str], compiled: bool) -> None:
    first, again, changed = (version(files, compiled=compiled) for files in (FILES, FILES, edited(*edit)))
    assert first == again != changed


@pytest.mark.parametrize(
    ("machine", "file"),
    [
        ("Shop()", "plugin.py"),
        ("Shop()", "colorsys.py"),
        ("ObjectMachine(Cart())", "shop.py"),
        ("ObjectMachine(Cart())", "old_cart.py"),
        ("ObjectMachine(replog.objects.Queue[list[Mail]]())", "shop.py"),
        ("Wrapper(Shop())", "shop.py"),
        ("Wrapper({'a': Shop()})", "shop.py"),
        ("Wrapper(Wrapper(ObjectMachine(Cart())))", "old_cart.py"),
    ],
)
def test_code_that_is_reached_indirectly_counts(version: Version, machine: str, file: str) -> None:
    assert version(FILES, machine) == version(FILES, machine) != version(edited(file, "1", "2"), machine)


def test_classes_of_one_file_differ(version: Version) -> None:
    machines = ["Shop()", "Other()", "Wrapper(Shop())", "Wrapper(Other())"]
    machines += [f"type('Made', (Base,), {{'apply': lambda self, entry: {n}}})()" for n in (1, 2)]
    assert len({version(FILES, each) for each in machines}) == len(machines)


def test_the_same_code_has_the_same_version(version: Version) -> None:
    expected = version(FILES)
    assert re.fullmatch(f"[0-9a-f]{{12}} {PYTHON}", expected)
    assert version({name: text.replace("\n", "\r\n") for name, text in FILES.items()}) == expected
    assert version(edited("unrelated.py", "1", "2"), "__import__('unrelated') and Shop()") == expected
    assert version(FILES, "[Shop().apply(None), CACHE.update(a=1), Shop()][-1]") == expected
    assert version(FILES, "[s := Shop(), vars(s).update(n=1, tenants={'a': Other()})][0]") == expected


def test_an_installed_application_has_the_version_of_its_checkout(version: Version) -> None:
    installed = {"shop-1.dist-info/RECORD": "".join(f"{name},,\n" for name in OWN)}
    assert version(FILES) == version(FILES | installed) != version(edited("pricing/digits.py", "1", "2") | installed)


def test_a_compiled_distribution_has_one_version_on_all_platforms(version: Version) -> None:
    def built(platform: str) -> dict[str, str]:
        files = edited("vendor-0.dist-info/RECORD", "deep.py,,", f"deep.py,,\nvendor/fast.{platform}.so,,")
        return files | {"vendor/deep.py": f"PLATFORM = {platform!r}"}

    assert version(built("x86_64")) == version(built("aarch64"))


def test_a_module_that_cannot_be_parsed_still_counts(version: Version) -> None:
    assert len({version(FILES | {"plugin.py": text}) for text in ("def (", "def ((", "\0", "from ... import x")}) == 4


@pytest.mark.parametrize("arguments", ["app/shop.py spawn", "app.pyz", "-O app/shop.py"])
def test_a_program_has_the_version_of_its_module_unless_it_skips_assertions(
    version: Version, tmp_path: Path, arguments: str
) -> None:
    zipapp.create_archive(write(tmp_path / "app", OWN | {"__main__.py": SHOP}), tmp_path / "app.pyz")
    path = f"{write(tmp_path / 'lib', VENDOR)}{os.pathsep}{ROOT}"
    environment = os.environ | {"PYTHONPATH": path, "PYTHONHASHSEED": "random"}
    command = [sys.executable, *arguments.split()]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=120)
    matches = [line == version(FILES) for line in output.splitlines()]
    assert matches == ["-O" not in arguments] * (2 if "spawn" in arguments else 1)


def test_a_class_without_source_is_known_by_its_bytecode() -> None:
    def executed(source: str) -> str:
        names: dict[str, Any] = {}
        exec(source, names)
        return code_version(names["Base"](), "")

    source = BASE.replace('b"base"', "helper() + 1") + "calls = 0\ndef helper(n=2): return calls + n + 3"
    assert executed(source) == executed(source.replace("calls = 0", "calls = 7"))
    assert len({executed(source.replace(digit, "9")) for digit in "1239"}) == 4


def test_files_are_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    class Machine(NullMachine):
        pass

    first = code_version(Machine(), "")
    monkeypatch.setattr(Path, "read_bytes", lambda _: b"edited = True")
    assert code_version(Machine(), "") == first


def test_machines_may_all_refer_to_each_other() -> None:
    machines = [NullMachine() for _ in range(30)]
    for each in machines:
        vars(each)["peers"] = machines
    assert code_version(machines[0], "") == code_version(NullMachine(), "")


def test_built_in_machines_do_not_depend_on_the_release() -> None:
    assert code_version(KeyValueStore(), "") == code_version(KeyValueStore(), "v2") == ""
    assert code_version(SQLService(), "") == f"2e38e77b22c3 {PYTHON} sqlite-{sqlite3.sqlite_version}"


def test_the_event_log_ignores_python_but_a_subclass_does_not() -> None:
    class Audited(EventLogService):
        pass

    code = identify_code(EventLogService(), "")

    assert code.version == "2e38e77b22c3"
    assert code.name("2e38e77b22c3 python-3.9") == "2e38e77b22c3 python-3.9"
    assert not code.matches(code_version(Audited(), ""))
    assert identify_code(EventLogService(), "v2").matches("v2 python-3.9")
    assert not identify_code(Audited(), "v2").matches("v2 python-3.9")


def requiring(requirement: str, release: int) -> dict[str, str]:
    """The files, in which `vendor` has `requirement` and two libraries are at `release`."""
    return edited("vendor-0.dist-info/METADATA", "1\n", f"1\nRequires-Dist: {requirement}\n") | {
        "middle-1.dist-info/METADATA": "Requires-Dist: vendor\nRequires-Dist: tax-rates; extra == 'taxes'\n",
        "debian-1.egg-info/requires.txt": "tax_rates>=1\n\n[test]\npytest\n",
        f"tax_rates-{release}.dist-info/METADATA": f"Version: {release}\n",
        f"replog-{release}.dist-info/METADATA": f"Version: {release}\n",
    }


@pytest.mark.parametrize(
    ("requirement", "counts"),
    [
        ("Tax.Rates (>=1)", True),
        ("tax-rates; python_version >= '3'", True),
        ("middle[other, taxes]>=1", True),
        ("debian", True),
        ("middle", False),
        ("tax-rates; sys_platform == 'win32'", False),
        ("replog", False),
        ("not-installed", False),
    ],
)
def test_the_requirements_of_a_library_count(version: Version, requirement: str, counts: bool) -> None:
    assert (version(requiring(requirement, 1)) != version(requiring(requirement, 2))) == counts


def test_the_parts_name_only_what_differs(version: Version) -> None:
    changes = dict.fromkeys(("pricing/digits.py", "spaces/inner/lazy.py", "vendor/deep.py"), "N = 2")
    one = version(requiring("tax-rates", 1), field="parts")
    other = version(requiring("tax-rates", 2) | changes, field="parts")

    differing = {name for name, _ in one.items() ^ other.items()}
    assert differing == {"pricing/digits.py", "spaces/inner/lazy.py", "vendor", "tax-rates"}


def test_the_parts_are_bounded(version: Version, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.node.code_version._NAMES_MAX", 4)
    one, other = (version(FILES | {"pricing/digits.py": text}, field="parts") for text in ("N = 1", "N = 2"))

    assert len(one) == 4
    assert [name for name in one if one[name] != other[name]] == ["other files"]


def test_the_fingerprint_of_0_15_is_still_computed(version: Version) -> None:
    files = requiring("tax-rates", 1) | {"shop.py": "import vendor, shop_base\nclass Shop(shop_base.Base): pass\n"}

    assert version(files, field="version_before_14") == f"210a738ee935 {PYTHON}"


def test_the_former_name_is_used_while_it_is_in_force_or_a_member_may_know_no_other() -> None:
    class Machine(NullMachine):
        pass

    code = identify_code(Machine(), "")
    former = code.version_before_14

    assert code.name(former, VERSION_14) == code.name("other", VERSION_13) == former
    assert identify_code(Machine(), "", cluster_version_max=VERSION_13).name("") == former
    assert code.name("", VERSION_13) == code.name("other", VERSION_14) == code.version != former
    assert identify_code(Machine(), "v2").parts == {}


def test_a_label_replaces_the_fingerprint() -> None:
    assert code_version(NullMachine(), "v2") == f"v2 {PYTHON}"
    labels = ["é" * 500, "é" * 501, "a\nb", "\udc80"]
    found = {code_version(SQLService(), label) for label in labels}
    assert len(found) == len(labels)
    assert all(each.isprintable() and len(each.encode()) <= 200 for each in found)


@pytest.mark.parametrize("written", ['"v2"', "42", "0", "1.5", "2026-03-01", '""'])
def test_the_setting_need_not_be_quoted(tmp_path: Path, written: str) -> None:
    path, required = tmp_path / "node.toml", {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data"}
    path.touch(0o600)
    path.write_text(f"[node]\ncode_version = {written}\n")
    assert config_file.load(str(path), required).node.code_version == written.strip('"')
    assert config_file.load(str(path), required | {"REPLOG_CODE_VERSION": "1.10\n"}).node.code_version == "1.10"
    path.write_text(f"[node]\ncode_version = [{written}]\n")
    with pytest.raises(ConfigError, match="code_version"):
        config_file.load(str(path), required)


MONEY = """
import digits
def fee(cents): return cents + 1
class Rules:
    def fee(self, cents): return cents
"""
WIRED = FILES | {
    "money.py": MONEY,
    "digits.py": "N = 1\n",
    "acme.py": "def fee(cents): return 1\nclass Rules: pass\n",
    "acme-1.dist-info/RECORD": "acme.py,,\n",
}


def wired(version: Version, statements: str, files: Mapping[str, str] = WIRED) -> str:
    """The version in a program that runs `statements` before it starts a node with `machine`."""
    program = f"import acme, functools, money, shop, shop_base, types\nmachine = shop.Shop()\n{statements}\n"
    return version(files | {"program.py": program}, "__import__('program').machine")


@pytest.mark.parametrize(
    "statements",
    [
        "shop.fee = money.fee",
        "shop.rules = money",
        "shop.rules = money.Rules()",
        "shop.fee = money.Rules().fee",
        "shop.fee = lambda cents: money.fee(cents)",
        "shop.fee = functools.cache(money.fee)",
        "shop.CACHE['fee'] = [types.SimpleNamespace(call=functools.partial(money.fee))]",
        "shop.CACHE['mail'] = shop.Mail({money.Rules})",
        "shop.fee = functools.singledispatch(shop.rounded); shop.fee.register(int, money.fee)",
        "shop.Shop.fee = staticmethod(money.fee)",
        "shop.Mail.fee = property(money.fee)",
        "from spaces.inner import lazy; lazy.fee = money.fee",
        "import unrelated; shop.other = unrelated; unrelated.fee = money.fee",
        "machine = shop_base.Wrapper(money.fee)",
        "machine = shop_base.Wrapper(shop_base.Wrapper({'fee': money.Rules()}))",
        "shop.fee = money.fee; machine = shop.ObjectMachine(shop.Cart())",
    ],
)
def test_code_that_is_wired_in_counts(version: Version, statements: str) -> None:
    first = wired(version, statements)
    assert first == wired(version, statements)
    assert first != wired(version, statements, WIRED | {"money.py": MONEY.replace("1", "2")})
    assert first != wired(version, statements, WIRED | {"digits.py": "N = 2\n"})


@pytest.mark.parametrize("statements", ["shop_base.TABLE = {'fee': acme.fee}", "machine._replog_rules = acme.Rules()"])
def test_an_installed_plugin_counts(version: Version, statements: str) -> None:
    changed = WIRED | {"acme.py": WIRED["acme.py"].replace("1", "2")}
    assert wired(version, statements) == wired(version, statements) != wired(version, statements, changed)


@pytest.mark.parametrize(
    "statements",
    [
        "import plugin",
        "import pricing.report",
        "import pricing; pricing.report_of",
        "shop_base.load()",
        "shop.client = acme.Rules()",
        "import logging; shop.log = logging.Logger('shop'); shop.log.addFilter(money.fee)",
        "import sys; shop.modules = sys.modules",
        "shop.CACHE.update({n: [str(n)] for n in range(50_000)}); shop.CACHE[0] = shop.CACHE",
    ],
)
def test_what_else_a_process_has_loaded_does_not_count(version: Version, statements: str) -> None:
    lazy_export = "def __getattr__(name):\n if name != 'report_of': raise AttributeError(name)\n"
    lazy_export += " globals()[name] = __import__('pri' + 'cing.report').report.report_of; return report_of\n"
    files = WIRED | {
        "vendor/__init__.py": "from acme import fee\n",
        "plugin.py": "import shop\nfrom vendor import fee\nshop.CACHE['late'] = lambda: fee\n",
        "pricing/__init__.py": lazy_export,
        "pricing/report.py": "def report_of(): pass\n",
        "shop_base.py": BASE + "def load():\n global fee\n from vendor import fee\n",
    }
    assert wired(version, statements, files) == version(files)


def test_the_search_for_wired_code_runs_none(version: Version) -> None:
    proxy = "class Proxy(dict):\n def __getattribute__(self, *_): raise SystemExit\n __iter__ = __len__ = __getattribute__\n"
    assert wired(version, proxy + "shop.proxy = machine.proxy = Proxy()") != version(WIRED)


def test_the_source_counts_even_if_the_search_for_wired_code_fails(
    version: Version, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(Wiring, "of_class", lambda *_: 1 / 0)
    assert version(FILES) == version(FILES) != version(edited("pricing/digits.py", "1", "2"))
    assert "set `code_version`" in caplog.text
