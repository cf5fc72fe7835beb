"""Keeps the password of the cluster in the Secret ``tulle``, from which new nodes take it.

The first node fills the empty Secret; the API server accepts only one such write. Later, ``cluster rotate``,
``host revoke`` and ``cluster encrypt`` change the password, and the nodes update the Secret. A node
overwrites only a password that it has used itself and has replaced since. So a node that has not learned the
new password yet never undoes the change.
"""

import logging
import secrets
from base64 import b64decode, b64encode
from hashlib import sha256

from tulle.core.core import Core
from tulle.features.kubernetes import installation, stored
from tulle.features.kubernetes.client import ApiError, Client, Watch
from tulle.host.concurrency.checks import Check
from tulle.membership.weak_password import new_password
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import KeyValues

log = logging.getLogger(__name__)

NAME = "tulle"
UNENCRYPTED = ""
"""Stands for the password of a cluster that has none. In contrast, None is a missing or unknown password."""
_MAX_DIGESTS = 32  # how many of its passwords a node remembers
_INTERVAL = 4.0


def password_in(secret: KeyValues) -> str | None:
    """The password in the Secret, or ``UNENCRYPTED``; None if the Secret is empty.

    A final newline is removed, because ``kubectl create secret --from-file`` keeps the file's newline. All
    other bytes stay, because they may be part of the password of a running cluster.
    """
    if password := b64decode(secret.data.get("password", "")).decode(errors="replace").rstrip("\r\n"):
        return password
    return UNENCRYPTED if "unencrypted" in secret.data else None


async def read_or_create(client: Client, known: str | None) -> str:
    """The password of the cluster. Raises ApiError.

    An empty Secret gets the password that this node has stored (``known``), or else a new one.
    """
    while True:
        secret = await client.get(f"{client.own('secrets')}/{NAME}", KeyValues)
        if secret is None:
            raise ApiError(_missing(client))
        if (password := password_in(secret)) is not None:
            return password
        # Another node may win this write, so read the Secret again.
        await _write(client, secret, secrets.token_hex(32) if known is None else known)


async def prepare_for_new_cluster(client: Client) -> None:
    """Check and normalize a password that the user has put in the Secret, and that no node uses yet.

    The same rules as for ``--password-file`` apply, and the result is written back for all nodes. Raises
    UserError for an unacceptable password, and ApiError.
    """
    secret = await client.get(f"{client.own('secrets')}/{NAME}", KeyValues)
    if secret is not None and (stored_password := password_in(secret)):
        origin = f"the password in the Secret {client.namespace}/{NAME}"
        if (password := new_password(b64decode(secret.data["password"]), origin)) != stored_password:
            await _write(client, secret, password)


async def _write(client: Client, secret: KeyValues, password: str) -> None:
    """Write the password, or ``UNENCRYPTED``, unless the Secret has changed since ``secret`` was read."""
    data = {  # None removes a key; the key "unencrypted" only needs to exist
        "password": b64encode(password.encode()).decode() or None,
        "unencrypted": None if password else "",
    }
    await client.update(f"{client.own('secrets')}/{NAME}", data, secret.metadata.resource_version)


def _missing(client: Client) -> str:
    return f"the Secret {client.namespace}/{NAME} is missing; {installation.reinstall()}"


def _digest(password: str) -> str:
    return sha256(password.encode()).hexdigest()


class PasswordSecret:
    """Updates the Secret when the cluster's password changes, and stores the Secret's password on this node.

    A daemon adopts the Secret's password only when it starts. If the Secret differs from the cluster's
    current password, the first case that fits applies:

    - The Secret is empty, or has a password that this node used earlier: it gets the current password, if
      this node knows that.
    - It has another password than at launch, and this node has no peers: the daemon restarts to adopt it.
    - Otherwise ``problems`` reports the mismatch, unless this node does not know the current password.
    """

    def __init__(self, core: Core, client: Client) -> None:
        self._node, self._pump = core.runner.node, core.runner.pump
        self._client, self._restart = client, core.restart
        self._saved = stored.read(core.records, stored.PASSWORD, str)
        """The state file's copy of the Secret's password."""
        self._at_launch = self._saved  # the password with which this daemon was started
        self._used_digests = stored.read(core.records, stored.KNOWN_PASSWORDS, list[str]) or []
        """The digests of the passwords that this node has used."""
        self._is_foreign = False
        """Whether the Secret has a password that this node has never used."""
        self.check = Check("the Secret with the password", self._reconcile, _INTERVAL, expected=(ApiError,))
        self.watch = Watch(client, client.own("secrets"), KeyValues, self.check.request, NAME)

    def problems(self) -> list[Problem]:
        if self.watch.is_complete and self.watch.only is None:  # the API server has listed no such Secret
            return [Problem(Code.KUBE_MANIFEST_INCOMPLETE, _missing(self._client))]
        if self._is_foreign:
            return [
                Problem(
                    Code.KUBE_PASSWORD_MISMATCH,
                    f"the Secret {self._client.namespace}/{NAME} has another password than this node, so new"
                    " nodes cannot join",
                    "remove it there, or set it with `tulle cluster rotate --password-file FILE`",
                )
            ]
        return []

    def _current_password(self) -> str | None:
        """The cluster's current password. None if this host cannot tell: it is not a member, or is still
        waiting for a new password.
        """
        members = self._node.members
        if members is None:  # only an encrypted cluster has a membership
            return UNENCRYPTED
        if members.gatekeeper.changed_password is not None:  # gossiped after a change
            return members.gatekeeper.changed_password.decode(errors="replace")
        # This is the password from the launch, or a random placeholder if this host has no safe password.
        in_use = members.gatekeeper.password.decode(errors="replace")
        return in_use if in_use == self._at_launch else None

    async def _reconcile(self) -> None:
        current, secret = self._current_password(), self.watch.only
        if current is not None and _digest(current) not in self._used_digests:
            self._used_digests = [*self._used_digests, _digest(current)][-_MAX_DIGESTS:]
            self._keep(stored.KNOWN_PASSWORDS, self._used_digests)
        if secret is None or not self.watch.is_current:  # an interrupted watch may have an outdated Secret
            return
        in_secret = password_in(secret)
        self._is_foreign = False
        if in_secret is not None and in_secret != self._saved:
            self._keep(stored.PASSWORD, in_secret)  # for a start without the API server
            self._saved = in_secret
        if in_secret == current:
            return
        is_empty_or_superseded = in_secret is None or _digest(in_secret) in self._used_digests
        is_new_since_launch = in_secret not in (None, self._at_launch)
        if current is not None and is_empty_or_superseded:
            await _write(self._client, secret, current)
        elif is_new_since_launch and not self._node.hosts.others():
            log.info("this node has no peer, and the Secret has a new password: starting again with it")
            self._restart()
        else:
            self._is_foreign = current is not None

    def _keep(self, key: str, value: object) -> None:
        """Store a value in the state file. The node only queues the record; the pump carries that out."""
        self._node.keep(stored.record(key, value))
        self._pump()
