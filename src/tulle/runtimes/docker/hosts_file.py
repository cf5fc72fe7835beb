"""Changes a container's hosts file so that its own name has its tulle address.

Docker writes the file whenever the container starts.
"""

from collections.abc import Sequence
from ipaddress import IPv4Interface
from pathlib import Path

from tulle.core.containers.attachments import Attachment
from tulle.host.concurrency import failures
from tulle.host.containers.etc_hosts import rewrite_hosts
from tulle.problems import Code
from tulle.runtimes.docker.client import Inspected


def rewrite_own_names(
    found: Inspected, addresses: Sequence[IPv4Interface], registered: str | None = None
) -> None:
    """Give the names of a container its tulle addresses: the one ``registered`` in DNS, and its host name.

    The full and the short host name stay, as Docker writes both. Raises OSError.
    """
    host, domain = found.config.hostname, found.config.domainname
    full = f"{host}.{domain}" if host and domain else None
    names = list(dict.fromkeys(name.rstrip(".") for name in (registered, full, host) if name))
    if names:
        rewrite_hosts(Path(found.hosts_path), names, addresses, short=host.partition(".")[0])


def write_attached_hosts(found: Inspected, record: Attachment) -> None:
    """Write the entries that a container should have. A failure is reported."""
    try:
        if record.rewrite_hosts and found.hosts_path:
            rewrite_own_names(found, record.addresses, record.hostname or next(iter(record.names), None))
        for name in dict(record.extra_hosts):
            addresses = [IPv4Interface(address) for host, address in record.extra_hosts if host == name]
            rewrite_hosts(Path(found.hosts_path), [name], addresses)
    except OSError as error:
        effect, remedy = f"the hosts file of {found.id[:12]} lacks its entries", "restart the container"
        failures.report("hosts file", Code.SETTING_UNAPPLIED, effect, error, remedy, of=found.id)
    else:
        failures.cured("hosts file", of=found.id)
