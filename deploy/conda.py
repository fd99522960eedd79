"""Installs packages of conda-forge: conda.py CACHE FOLDER PACKAGE=VERSION..."""

import asyncio
import os
import sys
from pathlib import Path

from rattler import Gateway, VirtualPackage, install, solve


async def main(cache: Path, folder: str, packages: list[str]) -> None:
    gateway = Gateway(cache_dir=cache / "index")
    records = await solve(["conda-forge"], packages, gateway=gateway, virtual_packages=VirtualPackage.detect())
    await install(records, folder, cache_dir=cache / "packages", show_progress=False)


try:
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:]))
except Exception as error:  # The library's errors have no common class.
    print(error, file=sys.stderr, flush=True)
    os._exit(1)
# The library's threads can still hold Python's objects, which would crash the interpreter's shutdown.
os._exit(0)
