"""A Next.js standalone server, which binds its host name, behind ``ports``; its database is on another host.

The containers use this machine's Node.js and PostgreSQL. Next.js comes from npm.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.engines import joined_engines

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
PACKAGES = "next@15", "react@19", "react-dom@19", "pg@8"
FILES = {
    "package.json": "{}",
    "next.config.js": "module.exports = { output: 'standalone' };",
    "pages/api/product.js": """
        import pg from 'pg';
        const pool = new pg.Pool({ host: 'db', user: 'postgres' });
        export default async (_, response) => response.json((await pool.query('SELECT 6 * 7 AS n')).rows);
    """,
}
DATABASE = f"""
    {POSTGRES}/initdb --no-sync -U postgres /tmp/data
    echo host all all samenet trust >>/tmp/data/pg_hba.conf
    exec {POSTGRES}/postgres -D /tmp/data -h '*' -k /tmp
"""


def build(directory: Path) -> Path:
    (directory / "pages/api").mkdir(parents=True)
    for name, text in FILES.items():
        (directory / name).write_text(text)
    environment = os.environ | {"NEXT_TELEMETRY_DISABLED": "1"}
    for command in (
        ["npm", "install", "--no-audit", "--ignore-scripts", *PACKAGES],
        ["npx", "next", "build"],
    ):
        subprocess.run(command, cwd=directory, env=environment, check=True)
    return directory / ".next/standalone"


@pytest.mark.long
@pytest.mark.skipif(not (POSTGRES and shutil.which("npm")), reason="needs the packages npm and postgresql")
def test_nextjs_serves_a_row_of_its_database(lab: Lab, tmp_path: Path) -> None:
    application = build(tmp_path)
    first, second = joined_engines(lab, 2)
    first.docker("network", "create", "-d", "tulle", "shop")
    second.wait_network("shop")
    shared = filter(os.path.exists, ("/usr", "/lib", "/lib64", "/etc/passwd"))
    options = ["--network", "shop", *(f"--volume={path}:{path}:ro" for path in shared)]
    first.run("db", "/bin/sh", "-ec", DATABASE, options=[*options, "--user", "65534"])
    second.run(
        "web", "node", "/app/server.js", options=[*options, "-v", f"{application}:/app", "-p", "80:3000"]
    )
    fetch = "busybox", "timeout", "20", "wget", "-qO-", f"http://{second.host.address}/api/product"
    assert wait_until(lambda: first.host.run(*fetch).stdout) == '[{"n":42}]'
    address = second.inspect("web")["NetworkSettings"]["Networks"]["shop"]["IPAddress"]
    assert f"{address}:3000" in second.inside("web", "/bin/netstat", "-ltn")
