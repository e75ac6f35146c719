"""Installs conda-forge packages into a directory. Usage: conda-install.py SPEC... DIRECTORY"""

import asyncio
import os
import sys

from rattler import VirtualPackage, install, solve


async def main(specs, directory):
    records = await solve(["conda-forge"], specs, virtual_packages=VirtualPackage.detect())
    await install(records, directory, show_progress=False)


asyncio.run(main(sys.argv[1:-1], sys.argv[-1]))
# The library's background threads can crash the interpreter's normal shutdown.
os._exit(0)
