"""Only a user's `tulle status` restarts the firewall check, which slows a busy host."""

from api.conftest import Ask
from api.fake_daemon import FakeDaemon


async def test_monitoring_and_other_commands_let_it_pause(ask: Ask, daemon: FakeDaemon) -> None:
    assert (await ask("GET", "/status", headers={"Accept": "application/json"})).status == 200
    for path in ("/report", "/metrics", "/status/peers"):
        assert (await ask("GET", path)).status == 200
    assert not daemon.firewall_check_resumed
    await ask("GET", "/status")
    assert daemon.firewall_check_resumed
