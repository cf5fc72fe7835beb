"""The guide's images, made of BusyBox and conda-forge's Traefik and PostgreSQL: the lab has no registry."""

import io
import re
import tarfile
from collections.abc import Iterable, Mapping
from os.path import normpath
from pathlib import Path

from lab import run
from lab.conda import conda_prefix
from lab.engine_image import image_archive
from systems.compose.compose_executable import TEMPORARY, executable

IMPORT_OPTIONS = "--change", 'ENTRYPOINT ["/entrypoint"]'
_DATABASE = """
export PGDATA=/var/lib/postgresql/data
if [ ! -e $PGDATA/PG_VERSION ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  chown postgres $PGDATA
  start-stop-daemon -S -c postgres -x {bin}/initdb -- --no-sync --pwfile /tmp/password
  echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
fi
exec start-stop-daemon -S -c postgres -x {bin}/postgres -- -h '*'
"""
_NGINX = """
echo nginx:x:101:101::/:/bin/false >>/etc/passwd
echo nginx:x:101: >>/etc/group
[ $# != 0 ] || set -- nginx -g "daemon off;"
exec "$@"
"""
_APPLICATION = """
[ $# = 0 ] || exec "$@"
mkdir -p /www
hostname >/www/index.html
httpd -f -p 8080 -h /www &
trap 'sleep {grace}; exit' TERM
wait
"""
_ORDERS = r"""
if rows=$(psql "$DATABASE_URL" -Atc 'select item from orders' 2>&1); then
  printf 'Content-Type: text/plain\r\n\r\n%s %s\n' "$(hostname)" "$rows"
else
  printf 'Status: 500 Error\r\n\r\n%s\n' "$rows"
fi
"""


def with_libraries(*programs: Path) -> set[Path]:
    listed = run(["ldd", *programs]).stdout
    return {*programs, *map(Path, re.findall(r"(/\S+) \(0x", listed))}


def _archive(target: Path, texts: Mapping[str, str], copied: Iterable[Path] = ()) -> Path:
    with tarfile.open(image_archive()) as base, tarfile.open(target, "w", dereference=True) as archive:
        for entry in base:
            if entry.name not in texts:  # Docker refuses a path that occurs twice
                archive.addfile(entry, base.extractfile(entry) if entry.isfile() else None)
        for path in sorted(set(map(normpath, copied))):
            archive.add(path)
        for name, text in texts.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(text), 0o755
            archive.addfile(entry, io.BytesIO(text.encode()))
    return target


def _script(body: str) -> str:
    return f"#!/bin/sh -e\n{body}\n"


def traefik_program() -> Path:
    return conda_prefix("traefik", "3.7") / "bin/traefik"


def traefik(
    directory: Path, acme_server: str = "127.0.0.1:1", acme_ca: str = "", mounted: bool = False
) -> Path:
    """It asks only the lab's ACME server for certificates, and does not look for updates.

    ``mounted``: containers mount the executable, whose 270 MB take long to import.
    """
    program = traefik_program()
    loader = with_libraries(Path("/usr/bin/true"))  # ldd does not list it for Traefik
    flags = (
        f"--global.checknewversion=false --certificatesresolvers.acme.acme.caserver=https://{acme_server}/dir"
    )
    texts = {"entrypoint": _script(f'exec {program} "$@" {flags}'), "etc/ssl/cert.pem": acme_ca}
    return _archive(directory / "traefik.tar", texts, loader if mounted else {program, *loader})


def postgres(directory: Path) -> Path:
    prefix = conda_prefix("postgresql", "17")
    names = "bin/postgres", "bin/initdb", "bin/pg_isready", "lib/plpgsql.so", "lib/dict_snowball.so"
    texts = {
        "entrypoint": _script(_DATABASE.format(bin=prefix / "bin")),
        "bin/pg_isready": _script(f'exec {prefix}/bin/pg_isready "$@"'),
        "bin/locale": _script(""),
        "etc/passwd": "root:x:0:0:root:/root:/bin/sh\npostgres:x:999:0::/tmp:/bin/sh\n",
    }
    shared = [path for path in (prefix / "share").iterdir() if path.name not in ("doc", "man", "terminfo")]
    files = with_libraries(*(prefix / name for name in names))
    return _archive(directory / "postgres.tar", texts, [*files, *shared])


def application(directory: Path) -> Path:
    """/cgi-bin/orders has its host name and the rows of a table. It keeps serving after its stop signal."""
    psql = conda_prefix("postgresql", "17") / "bin/psql"
    texts = {
        "entrypoint": _script(_APPLICATION.format(grace=8)),
        "bin/psql": _script(f'exec {psql} "$@"'),
        "www/cgi-bin/orders": _script(_ORDERS),
    }
    return _archive(directory / "application.tar", texts, with_libraries(psql))


def stand_in(directory: Path) -> Path:
    """For the application and the database in the short test. It serves its host name."""
    texts = {"entrypoint": _script(_APPLICATION.format(grace=0)), "bin/pg_isready": _script("")}
    return _archive(directory / "stand-in.tar", texts)


def redis(directory: Path) -> Path:
    server = conda_prefix("redis-server", "8") / "bin/redis-server"
    texts = {"entrypoint": _script(f"exec {server} --protected-mode no --locale-collate C")}
    return _archive(directory / "redis.tar", texts, with_libraries(server))


def nginx(directory: Path) -> Path:
    """Like the official image, it runs as the user nginx, and reads /etc/nginx/conf.d/default.conf."""
    program = Path(executable("unpack-nginx"))
    texts = {
        "entrypoint": _script(_NGINX),
        "bin/nginx": _script(f'exec {program} -e stderr -c /etc/nginx/nginx.conf "$@"'),
        "etc/nginx/nginx.conf": "user nginx; pid /tmp/pid; events {}"
        f" http {{ access_log off; {TEMPORARY} include /etc/nginx/conf.d/default.conf; }}",
    }
    return _archive(directory / "nginx.tar", texts, with_libraries(program))
