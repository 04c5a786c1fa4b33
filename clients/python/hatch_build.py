"""Compiles the repository's .proto files into the wheel, so that no generated code is checked in."""

import tempfile
from importlib.resources import files
from pathlib import Path
from typing import Any

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PROTOS = ["reeve/v1/access.proto", "reeve/v1/ca.proto", "reeve/v1/resolver.proto"]


class Descriptors(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._folder = tempfile.TemporaryDirectory()
        output = Path(self._folder.name, "descriptors.bin")
        includes = [Path(self.root, "../../proto").resolve(), files("grpc_tools") / "_proto"]
        arguments = [f"-I{folder}" for folder in includes]
        if protoc.main(["protoc", *arguments, "--include_imports", f"-o{output}", *PROTOS]):
            raise RuntimeError("the .proto files did not compile; build from a checkout of the whole repository")
        build_data["force_include"][str(output)] = "reeve/descriptors.bin"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()
