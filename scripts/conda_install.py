"""Installs packages from conda-forge into a new directory. scripts/conda runs it, on Python 3.10 or later."""

import argparse
import asyncio
import json
import shutil
import sys
from pathlib import Path

import rattler
from rattler.exceptions import GatewayError, InstallerError, SolverError


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cache", type=Path, required=True, help="the directory for downloads")
    parser.add_argument("--platform", type=rattler.Subdir, default=rattler.Subdir.current())
    parser.add_argument("--relocate", help="the directory in which the files will be used, if another")
    parser.add_argument("directory", type=Path)
    parser.add_argument("requirements", nargs="+")
    return parser.parse_args()


async def install(options: argparse.Namespace) -> None:
    cache = options.cache.resolve()
    client = rattler.Client.default_client()  # it retries
    records = await rattler.solve(
        ["conda-forge"],
        options.requirements,
        gateway=rattler.Gateway(cache_dir=cache / "index", client=client),
        platforms=[options.platform, "noarch"],
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(
        records,
        options.directory,
        cache_dir=cache / "packages",
        platform=options.platform,
        alternative_target_prefix=options.relocate,
        execute_link_scripts=False,
        show_progress=False,
        client=client,
    )


def copy_licences(directory: Path) -> None:
    """Put each package's licences beside its record. The installation leaves them in the cache."""
    for record in directory.glob("conda-meta/*.json"):
        licences = Path(json.loads(record.read_bytes())["extracted_package_dir"], "info/licenses")
        if licences.is_dir():
            shutil.copytree(licences, record.with_suffix(".licences"))


if __name__ == "__main__":
    options = parse_arguments()
    try:
        asyncio.run(install(options))
    except (GatewayError, InstallerError, SolverError) as error:
        sys.exit(f"conda: could not install {' '.join(options.requirements)} from conda-forge: {error}")
    copy_licences(options.directory)
