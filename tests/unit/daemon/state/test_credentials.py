"""A host of an encrypted cluster does not start unauthenticated, whichever file it has lost."""

from dataclasses import replace
from pathlib import Path

import pytest

from tulle.config.options import LaunchOptions
from tulle.daemon.state.credentials import Credentials, credentials, require_credentials
from tulle.daemon.state.saved_targets import targets_records
from tulle.errors import NoCredentials, UserError
from tulle.host.state import safeguards
from tulle.host.state.store import Record

HAS_RUN = targets_records({})


@pytest.fixture
def options(tmp_path: Path) -> LaunchOptions:
    (tmp_path / "state").mkdir()
    return LaunchOptions(state_dir=str(tmp_path / "state"))


def test_a_new_host_is_unauthenticated_only_on_request(options: LaunchOptions) -> None:
    for refused in (options, replace(options, peers=("192.0.2.1",)), replace(options, resume=True)):
        with pytest.raises(NoCredentials, match=r"`tulle init`.*--unauthenticated"):
            require_credentials(refused)
    with pytest.raises(NoCredentials, match="TULLE_UNAUTHENTICATED=true"):
        require_credentials(replace(options, plugin_v2=True))
    require_credentials(replace(options, unauthenticated=True))
    require_credentials(replace(options, password="secret"))
    require_credentials(replace(options, kubernetes=True))


def test_the_request_turns_no_encryption_off(options: LaunchOptions) -> None:
    options = replace(options, unauthenticated=True)
    assert credentials(replace(options, password="secret"), []) == Credentials(b"secret")
    safeguards.record_encryption(options.state_dir)
    with pytest.raises(NoCredentials, match="belongs to an encrypted cluster"):
        require_credentials(options)


@pytest.mark.parametrize("content", [None, b"", b"\0\xff"])
def test_the_state_is_lost(options: LaunchOptions, content: bytes | None) -> None:
    safeguards.record_encryption(options.state_dir)
    if content is not None:
        safeguards.path_of(options.state_dir, safeguards.ENCRYPTED).write_bytes(content)
    with pytest.raises(NoCredentials, match="tulle host invite"):
        credentials(options, [])
    assert credentials(replace(options, password="secret"), []) == Credentials(b"secret")
    safeguards.forget_encryption(options.state_dir)
    assert credentials(options, []) is None


def test_the_settings_are_lost(options: LaunchOptions) -> None:
    """As in a container that is created again without its variable."""
    records = [*HAS_RUN, Record("daemon", "encrypted", b"1")]
    with pytest.raises(NoCredentials, match="current password into"):
        credentials(options, records)
    Path(options.state_dir, "password").write_bytes(b"\xef\xbb\xbfsecret\r\n")
    assert credentials(options, records) == Credentials(b"secret", from_file=True)
    assert credentials(options, HAS_RUN) is None


def test_a_password_that_a_revoked_host_knows_is_not_used_again(options: LaunchOptions) -> None:
    safeguards.record_encryption(options.state_dir, {safeguards.digest(b"former")})
    options = replace(options, password="former")
    with pytest.raises(NoCredentials, match="has been replaced"):
        credentials(options, [])
    Path(options.state_dir, "password").write_text("current\n")
    assert credentials(options, []) == Credentials(b"current", from_file=True)


@pytest.mark.gate
def test_a_replaced_password_is_refused_in_the_state_directory_too(options: LaunchOptions) -> None:
    """``join --password-file`` writes it there."""
    safeguards.record_encryption(options.state_dir, {safeguards.digest(b"former")})
    Path(options.state_dir, "password").write_text("former\n")
    with pytest.raises(NoCredentials, match="has been replaced"):
        credentials(options, [])


def test_a_password_file_that_a_crash_has_filled_with_zeros(options: LaunchOptions) -> None:
    Path(options.state_dir, "password").write_bytes(bytes(25))
    with pytest.raises(UserError, match="not a text file"):
        credentials(options, [])


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("", "/srv/tulle.encrypted"),
        ('TULLE_STATE_DIR="/srv/tulle/"\n', "/etc/tulle/encrypted"),
        ('TULLE_OPTIONS="--state-dir /srv/tulle --no-dns"', "/etc/tulle/encrypted"),
        ("TULLE_STATE_DIR=/srv/tulle2\n# TULLE_STATE_DIR=/srv/tulle\n", "/srv/tulle.encrypted"),
    ],
)
def test_only_the_machines_own_daemon_uses_etc(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: str, expected: str
) -> None:
    (tmp_path / "default").write_text(settings)
    monkeypatch.setattr(safeguards, "_SETTINGS", tmp_path / "default")
    assert safeguards.path_of("/srv/tulle", safeguards.ENCRYPTED) == Path(expected)
    assert safeguards.path_of(LaunchOptions().state_dir, safeguards.ENCRYPTED) == Path("/etc/tulle/encrypted")


@pytest.mark.parametrize("content", ["", "\nsecret\n"])
def test_an_empty_password_starts_no_unauthenticated_host(options: LaunchOptions, content: str) -> None:
    Path(options.state_dir, "password").write_text(content)
    with pytest.raises(UserError, match="no password in its first line"):
        credentials(options, [])


def test_no_password_is_used_while_the_replaced_passwords_are_unreadable(options: LaunchOptions) -> None:
    safeguards.path_of(options.state_dir, safeguards.ENCRYPTED).mkdir()
    with pytest.raises(UserError, match=r"cannot read .*state\.encrypted"):
        credentials(replace(options, password="former"), [])
