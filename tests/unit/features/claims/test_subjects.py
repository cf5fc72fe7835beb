"""What a container's labels and mounts mean for the claims."""

import pytest
from core.containers.records_rig import service

from tulle.core.containers.inventory import ContainerInfo, Runtime, with_data
from tulle.features.claims.subjects import has_generic_name, local_container, mount_of, project_of
from tulle.host.containers.local_data import DataMount
from tulle.resources.containers.observations import Access
from tulle.resources.labels import PROJECT, Labels


@pytest.mark.parametrize("name", ["docker", "config", "main", "master", "backend", "frontend", "shop"])
def test_a_name_is_claimed_if_it_says_nothing_about_its_project(name: str) -> None:
    container = service("web-1", name, {f"{PROJECT}.working_dir": f"/srv/wiki/{name}"})
    assert has_generic_name(container) is (name != "shop")


@pytest.mark.parametrize(
    ("written", "read", "is_same"),
    [
        ("/a/shop/data", "/b/shop/data", True),
        ("/a/shop/data", "/b/shop/data/photos", True),
        ("/a/shop/data/db", "/b/shop/data", True),
        ("/a/shop/data", "/b/shop/database", False),
        ("/a/shop/data", "/b/shop", False),
        ("/a/shop", "/b/shop/settings", False),
        ("/a/shop", "/b/shop", True),
        ("/srv/media", "/srv/media", False),
    ],
)
def test_a_directory_is_known_by_its_path_in_the_project(written: str, read: str, is_same: bool) -> None:
    writer = mount_of(DataMount(written, target="/data"), Access.WRITES, "db", "/a/shop")
    reader = mount_of(DataMount(read, target="/data"), Access.READS, "backup", "/b/shop")
    assert writer.volume.overlaps(reader.volume) is is_same


@pytest.mark.parametrize(
    ("image", "port", "target", "has_data"),
    [
        ("redis:8", 6379, "", True),
        ("registry.example:5000/bitnami/valkey@sha256:00", 6379, "", True),
        ("postgres:18", 5432, "/tmp", True),
        ("mcr.microsoft.com/mssql/server:2022-latest", 1433, "", True),
        ("percona/pgbouncer", 3306, "", False),
        ("edoburu/pgbouncer", 5432, "", False),
        ("oliver006/redis_exporter", 9121, "", False),
        ("shop:redis", 6379, "", False),
        *(("shop", 80, path, False) for path in ("/tmp", "/var/log/nginx", "/run/php", "/app/node_modules")),
        *(("shop", 80, path, True) for path in ("/tmp/uploads", "/app/blogs", "/runtime", "/cache/db")),
    ],
)
def test_what_is_data(image: str, port: int, target: str, has_data: bool) -> None:
    mounts = [DataMount("/missing/volume", "data", target)] if target else []
    container = with_data(service("db-1", image=image), mounts, [port])
    assert bool(local_container(container).written) is has_data


@pytest.mark.parametrize(
    ("settings", "has_data"),
    [
        ("start-dev", True),
        ("KC_DB=dev-mem KC_DB_USERNAME=me start --import-realm", True),
        ("KC_DB= start-dev --db dev-file", True),
        ("KC_DB=postgres start-dev", False),
        ("start --db mysql", False),
        ("start --db=mysql", False),
        ("start --optimized", False),
        ("export --dir /tmp", False),
    ],
)
def test_keycloak_has_data_unless_its_database_is_external(settings: str, has_data: bool) -> None:
    keycloak = service("auth-1", image="quay.io/keycloak/keycloak:26.0")
    assert bool(local_container(with_data(keycloak, [], [8080], settings.split())).written) is has_data


def test_a_one_off_client_of_a_data_store_has_no_data() -> None:
    client = service("redis-1", labels={"com.docker.compose.oneoff": "True"}, image="redis")
    assert not local_container(with_data(client, [DataMount("/missing", "0" * 64, "/data")], [6379])).mounts


def test_a_hook_is_a_one_off_container() -> None:
    assert service("web-1", labels={"com.docker.compose.hook": "pre_start"}).labels.one_off


@pytest.mark.parametrize(("name", "project"), [("shop-db", "kamal"), ("shop-db-web-4f2a", "")])
def test_an_accessory_of_kamal_has_its_name_as_a_label(name: str, project: str) -> None:
    labels = Labels.unread({"service": "shop-db"})
    container = ContainerInfo(id="1", runtime=Runtime.DOCKER, name=name, labels=labels)
    assert (project_of(container), container.is_described) == (project, not project)
