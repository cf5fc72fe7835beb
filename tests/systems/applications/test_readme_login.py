"""A browser logs in to the quick start's project, with the real PostgreSQL and Adminer."""

import json
from collections.abc import Sequence
from functools import partial

import pytest

from browser.browser import Browser, BrowserError
from lab import Lab, wait_until
from lab.engines import Engine
from lab.power import RebootableHost
from systems.applications import image
from testlib import quick_start
from testlib.health import assert_healthy

pytestmark = [pytest.mark.netns, pytest.mark.timeout(3600)]

PASSWORD = "0123456789abcdef"
URL = "http://localhost:8080/"
DATABASE_URL = f"{URL}?pgsql=db&username=postgres&db=postgres&ns=public"
IMAGES = {
    "postgres:17": """
        export PGDATA=/var/lib/postgresql/data PATH=$PATH:/usr/lib/postgresql/17/bin
        as_postgres='setpriv --reuid postgres --regid postgres --clear-groups'
        install -d -o postgres -m 700 $PGDATA /run/postgresql
        if [ ! -e $PGDATA/PG_VERSION ]; then
          echo "$POSTGRES_PASSWORD" >/tmp/password
          $as_postgres initdb --no-sync --pwfile /tmp/password
          echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
        fi
        exec $as_postgres postgres -h '*'
    """,
    "adminer": """
        mkdir -p /var/www/adminer-plugins
        cp /usr/share/adminer/adminer.php /var/www/index.php
        cp /usr/share/adminer/plugins/version-noverify.php /var/www/adminer-plugins  # no update check
        cd /var/www
        exec php -S '[::]:8080'
    """,
}
"""The lab has no registry, so these scripts start Debian's builds as the official images start theirs."""


def copy_project(engine: Engine) -> None:
    """The quick start's file is unchanged. The override only mounts the images' executables."""
    override = {"services": {service: {"volumes": image.volumes()} for service in ("db", "web")}}
    directory = engine.host.directory
    (directory / "compose.yaml").write_text(quick_start.COMPOSE_FILE)
    (directory / "compose.override.yaml").write_text(json.dumps(override))
    (directory / ".env").write_text(f"DB_PASSWORD={PASSWORD}\n")
    for name, script in IMAGES.items():
        image.import_image(engine, name, script)


def up(engine: Engine, *services: str) -> None:
    image.compose(engine, engine.host.directory, "up", "-d", *services)


def shows_table(browser: Browser) -> bool:
    browser.open(DATABASE_URL)
    return "orders" in browser.run("document.body.innerText")


def use_adminer(browser: Browser) -> bool:
    """Each page is a new connection, so a port that balances them would lose the login."""
    fields = {"driver": "pgsql", "server": "db", "username": "postgres", "password": PASSWORD}
    try:
        browser.do("Network.clearBrowserCookies")
        browser.open(DATABASE_URL)
        for name, value in fields.items():
            browser.run(f"document.getElementsByName('auth[{name}]')[0].value = '{value}'")
        browser.run("window.isLoginPage = true; document.querySelector('[value=Login]').click()")
        wait_until(lambda: browser.run("!window.isLoginPage"), what="the response to the login")
        for page in range(20):
            assert shows_table(browser), f"page {page}: {browser.run('document.body.innerText')}"
    except BrowserError as error:
        raise AssertionError(error) from error
    return True


def log_in_at(engines: Sequence[Engine]) -> None:
    """The browser connects from the host's loopback, as ``ssh -L`` does."""
    for engine in engines:
        with Browser(["nsenter", f"--net={engine.host.path}"]) as browser:
            wait_until(partial(use_adminer, browser), 60, f"a login at {engine.host.short}", interval=2)


def wait_replicas(engines: Sequence[Engine], count: int) -> None:
    for engine in engines:
        wait_until(lambda host=engine.host: len(host.knows("web.shop_default")) == count, 60, "the replicas")


def boot(engine: Engine) -> None:
    engine.host.relaunch()
    engine.start()


def test_a_login_works_with_two_replicas_and_after_a_reboot(lab: Lab) -> None:
    first, second = engines = [Engine(lab, kind=RebootableHost) for _ in range(2)]
    for engine in engines:
        engine.start()
        copy_project(engine)
    lab.form_cluster(lab.hosts)

    up(first, "db")
    up(second, "web")
    wait_until(lambda: first.inside("shop-db-1", "psql", "-Upostgres", "-c", "create table orders ()"), 60)
    log_in_at(engines)

    up(first)
    wait_replicas(engines, 2)
    log_in_at(engines)

    second.host.power_cycle()
    log_in_at([first])

    first.host.power_cycle()
    for engine in (second, first):  # a web replica starts before its database
        boot(engine)
    wait_replicas(engines, 2)
    log_in_at(engines)
    assert_healthy(first.host, second.host)
