"""Writes the npm tarballs and the wheels, each of which contains the jetbox binary for one platform."""

import argparse
import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
import zipfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

# Go's name of each platform, with Node's name and the wheel's tags. The binary is static, so it runs with any libc.
PLATFORMS = {
    "linux/amd64": ("linux-x64", "manylinux2014_x86_64.manylinux_2_17_x86_64.musllinux_1_1_x86_64"),
    "linux/arm64": ("linux-arm64", "manylinux2014_aarch64.manylinux_2_17_aarch64.musllinux_1_1_aarch64"),
    "darwin/amd64": ("darwin-x64", "macosx_12_0_x86_64"),
    "darwin/arm64": ("darwin-arm64", "macosx_12_0_arm64"),
    "windows/amd64": ("win32-x64", "win_amd64"),
    "windows/arm64": ("win32-arm64", "win_arm64"),
}

# The versions that Go, npm and PyPI all accept, as in deploy/record. From v2 on, Go needs another module path.
NUMBER = "(0|[1-9][0-9]*)"
VERSION = rf"v[01]\.{NUMBER}\.{NUMBER}(-(alpha|beta|rc)\.{NUMBER})?"


def executable(platform: str) -> str:
    return "jetbox.exe" if platform.startswith("windows/") else "jetbox"


def build(platform: str, binary: Path) -> Path:
    """Compile the binary with the flags of deploy/release, so that a release finds everything in Go's cache."""
    goos, goarch = platform.split("/")
    command = ["go", "build", "-trimpath", "-buildvcs=true", "-ldflags=-s -w", "-o", str(binary), "./cmd/jetbox"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"CGO_ENABLED": "0", "GOOS": goos, "GOARCH": goarch}, check=True)
    return binary


def npm_pack(directory: Path, manifest: dict[str, Any], out: Path) -> None:
    (directory / "package.json").write_text(json.dumps(manifest, indent=2) + "\n")
    shutil.copy(ROOT / "LICENSE", directory)
    subprocess.run(["npm", "pack", "--loglevel=error", "--pack-destination", out], cwd=directory, check=True)


def pack_node(binaries: dict[str, Path], version: str, work: Path, out: Path) -> None:
    main = work / "node"
    shutil.copytree(ROOT / "packages/node", main, ignore=shutil.ignore_patterns("node_modules", "dist", "test"))
    subprocess.run(["npm", "ci", "--prefer-offline", "--no-audit", "--no-fund"], cwd=main, check=True)
    subprocess.run(["npm", "run", "--silent", "build"], cwd=main, check=True)
    manifest = json.loads((main / "package.json").read_text()) | {"version": version, "optionalDependencies": {}}
    del manifest["devDependencies"], manifest["scripts"]
    for platform, binary in binaries.items():
        system, cpu = PLATFORMS[platform][0].split("-")
        name = f"@jetboxhq/{system}-{cpu}"  # npm refuses new unscoped names that contain win32
        directory = work / name
        manifest["optionalDependencies"][name] = version
        directory.mkdir(parents=True)
        shutil.copy(binary, directory / executable(platform))
        (directory / executable(platform)).chmod(0o755)
        own = {"name": name, "description": f"The jetbox binary for {platform}", "os": [system], "cpu": [cpu]}
        shared = {key: manifest[key] for key in ("version", "license", "repository")}
        npm_pack(directory, own | shared | {"preferUnplugged": True}, out)  # Yarn must not keep the binary in a zip
    npm_pack(main, manifest, out)


def pack_wheel(platform: str, binary: Path, version: str, out: Path) -> None:
    source = ROOT / "packages/python"
    project = tomllib.loads((source / "pyproject.toml").read_text())["project"]
    version = version.replace("-alpha.", "a").replace("-beta.", "b").replace("-rc.", "rc")
    tags, info = PLATFORMS[platform][1], f"jetbox-{version}.dist-info"
    extras = project.get("optional-dependencies", {})
    metadata = [
        "Metadata-Version: 2.4",
        "Name: jetbox",
        f"Version: {version}",
        f"Summary: {project['description']}",
        f"License-Expression: {project['license']}",
        "License-File: LICENSE",
        f"Requires-Python: {project['requires-python']}",
        *(f"Provides-Extra: {extra}" for extra in extras),
        *(f'Requires-Dist: {need}; extra == "{extra}"' for extra, needs in extras.items() for need in needs),
        *(f"Project-URL: {name}, {url}" for name, url in project["urls"].items()),
        "Description-Content-Type: text/markdown",
        "",
        (source / "README.md").read_text(),
    ]
    wheel = ["Wheel-Version: 1.0", "Generator: jetbox", "Root-Is-Purelib: false"]
    wheel += [f"Tag: py3-none-{tag}" for tag in tags.split(".")]
    modules = sorted(path for path in (source / "src").rglob("*") if path.suffix in (".py", ".typed"))
    files = {path.relative_to(source / "src").as_posix(): path.read_bytes() for path in modules} | {
        f"jetbox/bin/{executable(platform)}": binary.read_bytes(),
        f"{info}/licenses/LICENSE": (ROOT / "LICENSE").read_bytes(),
        f"{info}/entry_points.txt": f"[console_scripts]\njetbox = {project['scripts']['jetbox']}\n".encode(),
        f"{info}/METADATA": "\n".join(metadata).encode(),
        f"{info}/WHEEL": "\n".join([*wheel, ""]).encode(),
    }
    record = [f"{name},sha256={digest(content)},{len(content)}\n" for name, content in files.items()]
    files[f"{info}/RECORD"] = "".join([*record, f"{info}/RECORD,,\n"]).encode()
    path = out / f"jetbox-{version}-py3-none-{tags}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (0o100755 if name.startswith("jetbox/bin/") else 0o100644) << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
    print(path.name)


def digest(content: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default="v0.0.0", help="the release's tag")
    parser.add_argument("--platforms", nargs="+", choices=PLATFORMS, default=list(PLATFORMS))
    parser.add_argument("--binary", type=Path, help="a file to pack for every platform instead of compiling one")
    parser.add_argument("--out", type=Path, default=ROOT / "dist", help="gets the directories npm and pypi")
    args = parser.parse_args()
    if not re.fullmatch(VERSION, args.version):
        parser.error(
            f"'{args.version}' is not a version that Go, npm and PyPI all accept: use v1.2.3 or v1.2.3-rc.1, below v2"
        )
    version = args.version.removeprefix("v")
    npm, pypi = args.out.resolve() / "npm", args.out.resolve() / "pypi"
    for directory in (npm, pypi):
        if directory.exists():
            shutil.rmtree(directory)
        directory.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as work:
        binaries = {p: args.binary or build(p, Path(work, p.replace("/", "-"))) for p in args.platforms}
        pack_node(binaries, version, Path(work), npm)
        for platform, binary in binaries.items():
            pack_wheel(platform, binary, version, pypi)


if __name__ == "__main__":
    main()
