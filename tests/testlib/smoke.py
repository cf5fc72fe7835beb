"""The end-to-end tests of ``make test``: one or more for each feature, with real daemons.

All other tests in ``e2e`` and ``docker`` are slow, so a new one never makes ``make test`` longer.
"""

SMOKE_TESTS = {
    "core": (
        "e2e/commands/test_first_network.py::test_two_commands_bring_up_a_cluster",
        "e2e/tunnels/test_daemon_death.py::test_a_new_daemon_takes_over_without_losing_a_packet",
        "e2e/tunnels/test_encryption.py::test_nothing_readable_leaves_a_host",
    ),
    "claims": (
        "docker/claims/test_data_claims.py::test_a_second_start_is_refused_while_the_owner_keeps_the_data",
    ),
    "discovery": ("e2e/dns/test_names.py::test_attached_containers_find_each_other_by_name",),
    "drain": ("e2e/published_ports/test_failover.py::test_drained_and_failed_hosts_get_no_new_connections",),
    "gateways": (
        "e2e/gateways/test_egress.py::test_an_isolated_network_leaves_through_one_host",
        "e2e/gateways/test_clients.py::test_a_vpn_client_reaches_containers_by_name",
    ),
    "host_access": ("e2e/host_access/test_host_access.py::test_each_host_reaches_a_container",),
    "published_ports": (
        "e2e/published_ports/test_published_ports.py::test_a_client_reaches_containers_through_each_host",
    ),
    "labels": ("docker/published_ports/test_publish_label.py::test_labels_without_effect_are_reported",),
    "limits": ("e2e/status/test_problem_codes.py::test_a_limit_that_is_reached_is_reported",),
    "map": ("e2e/status/test_map.py::test_only_the_link_opens_the_page",),
    "membership": ("e2e/commands/test_command_line.py::test_from_init_to_a_published_port",),
    "network_settings": (
        "docker/networks/test_network_settings.py::test_the_gateway_address_is_the_host_of_each_container",
    ),
    "overlaps": (
        "e2e/networks/test_overlapping_networks.py::test_a_port_reaches_its_own_network_or_is_refused",
    ),
    "policy": ("e2e/policy/test_policy.py::test_only_allowed_senders_can_connect",),
    "quarantine": ("docker/ipam/test_quarantine.py::test_a_host_is_cut_off_until_its_daemon_returns",),
    "trace": ("e2e/trace/test_trace.py::test_a_healthy_path_is_traced_from_every_host",),
    "traefik": ("docker/published_ports/test_traefik.py::test_sites_follow_their_containers",),
    "traffic": ("e2e/status/test_traffic.py::test_each_host_knows_the_partners_of_its_containers",),
}
"""By directory of ``tulle.features``. Kubernetes needs other programs: see ``make test-kubernetes``."""
