"""Generate `*_pb2.py` and `*_pb2.pyi` from the `.proto` files, or check them.

Run `python cluster/tools/generate_protos.py [--check]`; it needs `grpcio-tools`.

Generated code requires at least the protobuf version of its generator, so releases use an old one
(`GENERATOR`). `--check` compares descriptors, which are the same for every version.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterable
from importlib import import_module, metadata
from pathlib import Path
from typing import Final

from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorSet

ROOT: Final = Path(__file__).resolve().parents[2]
PROTOS: Final = ("raft", "client", "admin", "etcd/api", "etcd/database")
GENERATOR: Final = "grpcio-tools==1.73.1"
"""Its code needs protobuf >= 6.31, the lower bound in pyproject.toml."""


def protoc(*arguments: str) -> None:
    """Run the compiler of grpcio-tools over all `.proto` files. Raises SystemExit when it fails."""
    from grpc_tools import protoc as compiler  # type: ignore[import-untyped]  # a tool for developers, with no types

    names = [f"replog/rpc/{name}.proto" for name in PROTOS]
    if compiler.main(["protoc", f"-I{ROOT}", *arguments, *names]):
        raise SystemExit("protoc failed")


def stale_protos() -> list[str]:
    """The `.proto` files whose descriptors differ from those in the committed code."""
    sys.path.insert(0, str(ROOT))
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "descriptors"
        protoc(f"--descriptor_set_out={path}")
        files = FileDescriptorSet.FromString(path.read_bytes()).file
    stale = []
    for file in files:
        _forget_json_names(file.message_type)
        committed = import_module(file.name.replace(".proto", "_pb2").replace("/", "."))
        if file.SerializeToString() != committed.DESCRIPTOR.serialized_pb:
            stale.append(file.name)
    return sorted(stale)


def _forget_json_names(messages: Iterable[DescriptorProto]) -> None:
    """The set has every field's JSON name, the generated code has none."""
    for message in messages:
        for field in message.field:
            field.ClearField("json_name")
        _forget_json_names(message.nested_type)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument(
        "--check", action="store_true", help="change nothing; exit with 1 when the committed code is out of date"
    )
    if not parser.parse_args().check:
        if f"grpcio-tools=={metadata.version('grpcio-tools')}" != GENERATOR:
            raise SystemExit(f"run this with {GENERATOR}; a newer one raises the protobuf version that users need")
        protoc(f"--python_out={ROOT}", f"--pyi_out={ROOT}")
        return 0
    stale = stale_protos()
    for name in stale:
        sys.stderr.write(f"{name}: the committed code is out of date; run python cluster/tools/generate_protos.py\n")
    return 1 if stale else 0


if __name__ == "__main__":
    sys.exit(main())
