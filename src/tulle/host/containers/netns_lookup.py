"""Finds the network namespace of a container by name or process id, and runs code in it.

A *reference* names a namespace: ``netns:NAME``, ``pid:N``, or the path of its file. A name can be reused,
so ``Container.namespace``, the namespace's unique id, is compared when a thread enters it.
"""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from http import HTTPStatus
from pathlib import Path

from tulle.errors import UserError
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.containers import namespace, sandbox_files
from tulle.host.netlink.requests import Rtnl
from tulle.networks.container_reference import AttachmentId, parse_container
from tulle.networks.endpoints import Container

_OWN = Path("/proc/thread-self/ns/net")
_CANNOT_CHECK = 503
"""The HTTP status of errors after which it is not known whether a container exists."""


def parse_reference(text: str) -> Path:
    """The file of the network namespace that this reference names. Raises UserError."""
    return sandbox_files.mounted(_path_of(text))


@lru_cache(maxsize=2048)
def _path_of(text: str) -> Path:
    """Cached, because periodic checks enter every container."""
    found = parse_container(text)
    if found.of_engine:
        raise UserError(
            f"{text!r} does not name a network namespace; write netns:NAME, the path of its file, or pid:N"
        )
    return Path(found.netns_path)


def is_reference(text: str) -> bool:
    """Whether ``text`` names a network namespace, and not a container of an engine."""
    return text.startswith(("/", "netns:", "pid:"))


async def find_container(reference: str, container_id: str | None = None) -> Container:
    """The container with this reference.

    Raises UserError: 400 if the reference is malformed or names this host's own namespace, 404 if the
    namespace does not exist.
    """

    def identify() -> str:
        with _entered(parse_reference(reference), reference):
            return namespace.identity_here()

    identity = await run_in_new_thread(identify)
    return Container(AttachmentId(container_id or identity), identity, reference)


def expect_container(reference: str, container_id: str) -> Container:
    """A faster ``find_container`` that does not enter the namespace, and so leaves out its unique id.

    Raises UserError as ``find_container`` does, but may accept a file that is not a network namespace.
    """
    try:
        status = os.stat(parse_reference(reference))
    except OSError:
        status = None
    is_missing_or_own = status is None or os.path.samestat(status, os.stat(_OWN))
    if is_missing_or_own:
        with _opened_other(parse_reference(reference), reference):
            pass  # opening the file raises the UserError that explains either case
    return Container(AttachmentId(container_id), "", reference)


@contextmanager
def inside(target: Container) -> Iterator[int]:
    """Move the calling thread, which must be new, into the namespace of ``target``. Yields its descriptor.

    Raises UserError if the container does not exist, exits meanwhile, or was replaced by another one with the
    same name.
    """
    path = parse_reference(target.reference)
    with _entered(path, target.reference) as descriptor:
        if target.namespace and namespace.identity_here() != target.namespace:
            raise gone_error(target)
        yield descriptor
        try:
            exists = os.path.samestat(os.stat(path), os.fstat(descriptor))
        except FileNotFoundError:
            exists = False
        if not exists:
            raise gone_error(target)


async def run_inside[Result](target: Container, work: Callable[[], Result]) -> Result:
    """Run ``work`` in the namespace of ``target``, in a new thread. Raises UserError as ``inside``."""

    def entered() -> Result:
        with inside(target):
            return work()

    return await run_in_new_thread(entered)


async def run_with_netlink[Result](target: Container, work: Callable[[Rtnl, Rtnl], Result]) -> Result:
    """Like ``run_inside``. ``work`` gets a socket on the host, and a socket in the container."""

    def entered() -> Result:
        with Rtnl() as host, inside(target), Rtnl() as container:
            return work(host, container)

    return await run_in_new_thread(entered)


async def exists(target: Container) -> bool:
    """Whether the container still exists; True if that cannot be checked."""
    try:
        return await run_inside(target, lambda: True)
    except UserError as error:
        return not means_gone(error)
    except OSError:
        return True


async def may_exist(reference: str) -> bool:
    """Whether any container has this reference; True if that cannot be checked."""
    try:
        await find_container(reference)
    except UserError as error:
        return not means_gone(error)
    except OSError:
        return True
    return True


def means_gone(error: UserError | OSError) -> bool:
    """Whether this error means that there is no such container, not that it cannot be checked or changed."""
    return isinstance(error, UserError) and error.status < HTTPStatus.INTERNAL_SERVER_ERROR


def gone_error(target: Container) -> UserError:
    """The error for a container that exited or was replaced during a request."""
    return UserError(f"{target.shown} has exited or was replaced by another container; try again", 404)


@contextmanager
def _entered(path: Path, reference: str) -> Iterator[int]:
    """Move the calling thread into a namespace, and back afterwards. Yields the namespace's descriptor."""
    with _opened_other(path, reference) as descriptor, _opened(_OWN, "this host") as own:
        try:
            namespace.enter(descriptor)
        except OSError as error:
            status = 400 if error.errno == errno.EINVAL else _CANNOT_CHECK
            text = f"{reference} is not a network namespace ({path}: {error.strerror})"
            raise UserError(text, status) from None
        try:
            yield descriptor
        finally:
            namespace.enter(own)


@contextmanager
def _opened_other(path: Path, reference: str) -> Iterator[int]:
    """Open a namespace that is not this host's own."""
    with _opened(path, reference) as descriptor:
        if os.path.samestat(os.fstat(descriptor), os.stat(_OWN)):
            raise UserError(f"{reference} is this host's own network; use expose to connect the host itself")
        yield descriptor


@contextmanager
def _opened(path: Path, reference: str) -> Iterator[int]:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError, ProcessLookupError, NotADirectoryError:
        raise UserError(f"{reference} does not exist (no {path}); start the container first", 404) from None
    except OSError as error:
        raise UserError(f"{reference} cannot be opened ({path}: {error.strerror})", _CANNOT_CHECK) from None
    try:
        yield descriptor
    finally:
        os.close(descriptor)
