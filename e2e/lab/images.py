"""Builds container images from local programs, because the lab cannot reach a registry."""

import hashlib
import io
import json
import platform
import re
import subprocess
import tarfile
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import IO

from e2e.lab.tools import program

PROGRAMS = "usr/local/bin"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


@dataclass(frozen=True)
class Image:
    """An image with one layer, which holds some programs and the shared libraries that they need."""

    names: Sequence[str]
    """Its names, each with a tag."""
    programs: Mapping[str, Path]
    """The files of /usr/local/bin, by name."""
    entrypoint: Sequence[str] = ()
    links: Mapping[str, str] = field(default_factory=dict)
    """The target of each symbolic link, by the link's path without the leading slash."""
    data_directory: str = ""
    """A working directory that the user 65532 owns, without the leading slash."""
    user: str = "0:0"

    def save(self, path: Path) -> None:
        """Writes an archive in the format of `docker save`."""
        with tempfile.TemporaryFile(dir=path.parent) as layer, tarfile.open(path, "w") as archive:
            self._write_layer(layer)
            layer.seek(0)
            digest = hashlib.file_digest(layer, "sha256").hexdigest()
            layer.seek(0)
            archive.addfile(archive.gettarinfo(arcname="layer.tar", fileobj=layer), layer)
            settings = {"Env": [f"PATH=/{PROGRAMS}"], "User": self.user, "WorkingDir": f"/{self.data_directory}", "Entrypoint": list(self.entrypoint)}
            config = {
                "os": "linux",
                "architecture": ARCHITECTURES[platform.machine()],
                "config": settings,
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }
            _add_json(archive, "config.json", config)
            _add_json(archive, "manifest.json", [{"Config": "config.json", "RepoTags": list(self.names), "Layers": ["layer.tar"]}])

    def _write_layer(self, file: IO[bytes]) -> None:
        files = {f"{PROGRAMS}/{name}": source for name, source in self.programs.items()}
        files |= {library[1:]: Path(library) for source in self.programs.values() for library in _libraries(source)}
        # The loader finds a library outside of its default directories, such as that of a newer GCC, only through this cache.
        files["etc/ld.so.cache"] = Path("/etc/ld.so.cache")
        parents = {str(parent) for name in [*files, *self.links] for parent in PurePosixPath(name).parents[:-1]}
        with tarfile.open(fileobj=file, mode="w") as layer:
            for name in sorted(parents):
                layer.addfile(_entry(name, tarfile.DIRTYPE, 0o755))
            layer.addfile(_entry("tmp", tarfile.DIRTYPE, 0o1777))
            if self.data_directory:
                directory = _entry(self.data_directory, tarfile.DIRTYPE, 0o770)
                directory.uid = 65532
                layer.addfile(directory)
            for name, source in files.items():
                entry = _entry(name, tarfile.REGTYPE, 0o755)
                entry.size = source.stat().st_size
                with source.open("rb") as contents:
                    layer.addfile(entry, contents)
            for name, target in self.links.items():
                link = _entry(name, tarfile.SYMTYPE, 0o777)
                link.linkname = target
                layer.addfile(link)


def kelson_image(binary: Path, *names: str) -> Image:
    """Returns an image with the layout of deploy/docker/Dockerfile."""
    links = {f"{PROGRAMS}/etcd": "kelson", "var/lib/kelson": "etcd"}
    return Image(names, {"kelson": binary}, [f"/{PROGRAMS}/kelson"], links, "var/lib/etcd")


def image_of(name: str, *programs: str) -> Image:
    """Returns an image with installed programs. The first is its entry point."""
    return Image([name], {one: program(one) for one in programs}, programs[:1])


def _libraries(binary: Path) -> list[str]:
    # ldd calls a program static if it needs the loader but no library, so the loader always comes from `true`.
    listing = subprocess.run(["ldd", binary, program("true")], capture_output=True, text=True, check=False).stdout
    return re.findall(r"(/\S+) \(0x", listing)


def _entry(name: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode = kind, mode
    return entry


def _add_json(archive: tarfile.TarFile, name: str, value: object) -> None:
    contents = json.dumps(value).encode()
    entry = _entry(name, tarfile.REGTYPE, 0o644)
    entry.size = len(contents)
    archive.addfile(entry, io.BytesIO(contents))
