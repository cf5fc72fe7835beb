"""Changes a container's hosts file so that its own name has its tulle address.

Docker writes the file whenever the container starts.
"""

import errno
from collections.abc import Sequence
from ipaddress import IPv4Interface
from pathlib import Path

from tulle import remedies
from tulle.core.containers.attachments import Attachment
from tulle.host.concurrency import failures
from tulle.host.containers.etc_hosts import rewrite_hosts
from tulle.problems import Code
from tulle.runtimes.docker.client import Inspected


def rewrite_own_names(
    found: Inspected, addresses: Sequence[IPv4Interface], registered: str | None = None
) -> None:
    """Make a container's own names resolve to these ``addresses`` in its hosts file. Raises OSError.

    Its own names are the name that is ``registered`` in tulle's DNS, and its host name. The new entries have
    the host name in its full form and as its first label (``short``), because Docker writes both.
    """
    host, domain = found.config.hostname, found.config.domainname
    full = f"{host}.{domain}" if host and domain else None
    names = list(dict.fromkeys(name.rstrip(".") for name in (registered, full, host) if name))
    if names:
        rewrite_hosts(Path(found.hosts_path), names, addresses, short=host.partition(".")[0])


def write_attached_hosts(found: Inspected, record: Attachment) -> None:
    """Write the entries that a container should have. A failure is reported."""
    # Docker's own file is in a directory with the ID of the container, or of the one whose network it uses.
    # Any other path is a file that the user has mounted as /etc/hosts, which Docker leaves alone too.
    is_mounted_by_user = {found.id, found.host_config.network_of}.isdisjoint(Path(found.hosts_path).parts)
    if is_mounted_by_user:
        if record.extra_hosts:
            _report(found, "it is a file that you have mounted", "write the entries into that file")
        return
    try:
        if record.rewrite_hosts:
            default_name = record.names[0] if record.names else None  # applies unless a user chose a name
            rewrite_own_names(found, record.addresses, registered=record.hostname or default_name)
        for name in dict.fromkeys(host for host, _ in record.extra_hosts):  # a name may have many addresses
            addresses = [IPv4Interface(address) for host, address in record.extra_hosts if host == name]
            rewrite_hosts(Path(found.hosts_path), [name], addresses)
    except OSError as error:
        is_read_only = error.errno == errno.EROFS
        _report(found, error, remedies.WRITABLE_DATA_ROOT if is_read_only else "restart the container")
    else:
        failures.resolved("hosts file", of=found.id)


def _report(found: Inspected, cause: object, remedy: str) -> None:
    effect = f"the hosts file of {found.id[:12]} lacks its entries"
    failures.report("hosts file", Code.SETTING_UNAPPLIED, effect, cause, remedy, of=found.id)
