"""Calls the methods of a ``MoveHost``, in this process or in a helper on another host.

The helper is ``tulle move-helper`` in one SSH session, and exits when that ends. Both directions carry
*frames*: a kind, a length, and a body. A call is answered by a result or an error. An archive is a series of
data frames that ends with a result: it follows the call ``receive``, and precedes the answer to ``send``.
"""

import re
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, get_type_hints

import msgspec

from tulle import __version__
from tulle.cli.project.file_tree import BLOCK
from tulle.cli.project.move_host import MoveHost
from tulle.deploy.ssh import MARK, Caller, SshShell
from tulle.errors import UserError

_HEADER = struct.Struct("!cI")  # a frame's kind, and the length of its body
_CALL, _RESULT, _ERROR, _DATA = b"c", b"r", b"e", b"d"
_GREETING = f"{MARK} {__version__}\n".encode()


class Side:
    """One host of a move: this host, or the other host in the subclass ``RemoteSide``.

    ``call`` takes a method of ``MoveHost``, as in ``side.call(MoveHost.missing, paths)``. ``send`` and
    ``receive`` stream the archive of the move's volume or directory number ``index``. An error is raised as
    ``HostError``, with the host's ``name``.
    """

    def __init__(self, host: MoveHost) -> None:
        self._host, self.name = host, "this host"

    def call[*Arguments, Result](
        self, method: Callable[[MoveHost, *Arguments], Result], /, *args: *Arguments
    ) -> Result:
        with self._named():
            return method(self._host, *args)

    def send(self, index: int) -> Iterator[bytes]:
        with self._named():
            yield from self._host.send(index)

    def receive(self, index: int, archive: Iterable[bytes]) -> None:
        with self._named():
            self._host.receive(index, archive)

    @contextmanager
    def _named(self) -> Generator[None]:
        try:
            yield
        except HostError:  # from the other side's ``send``, whose archive ``receive`` reads
            raise
        except (UserError, OSError) as error:
            raise HostError(f"on {self.name}: {error}") from None


class HostError(UserError):
    """An error whose text says on which host it has occurred."""


class RemoteSide(Side):
    """The other host, whose ``MoveHost`` runs in the helper at the end of these streams."""

    def __init__(self, name: str, incoming: IO[bytes], outgoing: IO[bytes]) -> None:
        self.name, self._incoming, self._outgoing = name, incoming, outgoing
        self._is_busy = False  # a call has no answer yet; after an interruption, the streams are out of step

    def call[*Arguments, Result](
        self, method: Callable[[MoveHost, *Arguments], Result], /, *args: *Arguments
    ) -> Result:
        with self._named():
            self._request(method.__name__, *args)
            result: Result = msgspec.json.decode(self._response(), type=get_type_hints(method)["return"])
            return result

    def send(self, index: int) -> Iterator[bytes]:
        with self._named():
            self._request("send", index)
            while (frame := _read(self._incoming))[0] == _DATA:
                yield frame[1]
            self._response(frame)

    def receive(self, index: int, archive: Iterable[bytes]) -> None:
        with self._named():
            self._request("receive", index)
            for block in archive:
                _write(self._outgoing, _DATA, block)
            _write(self._outgoing, _RESULT, b"")
            self._response()

    def _request(self, method: str, *arguments: object) -> None:
        if self._is_busy:
            raise UserError("the connection was interrupted in the middle of a step")
        self._is_busy = True
        _write(self._outgoing, _CALL, msgspec.json.encode([method, arguments]))

    def _response(self, frame: tuple[bytes, bytes] | None = None) -> bytes:
        """The body of a call's result. Raises its error. ``frame``: the response, if it was read already."""
        kind, body = frame or _read(self._incoming)
        self._is_busy = False
        if kind != _RESULT:
            raise UserError(body.decode(errors="replace"))
        return body


def _read(stream: IO[bytes]) -> tuple[bytes, bytes]:
    if len(header := stream.read(_HEADER.size)) == _HEADER.size:
        kind, length = _HEADER.unpack(header)
        if len(body := stream.read(length)) == length:
            return kind, body
    raise _Closed("the connection broke")


def _write(stream: IO[bytes], kind: bytes, body: bytes) -> None:
    try:
        stream.write(_HEADER.pack(kind, len(body)))
        stream.write(body)
        stream.flush()
    except BrokenPipeError:
        raise _Closed("the connection broke") from None


class _Closed(UserError):
    """The other process has exited, or SSH has lost the connection."""


class Connection(SshShell):
    """An SSH connection on which helpers can be started."""

    _ciphers: tuple[str, ...] = ()

    def prefer_fast_cipher(self) -> None:
        """Put AES-GCM first among the ciphers that the user's settings allow, if this CPU has instructions
        for it. OpenSSH prefers ChaCha20, which then takes most of a copy's CPU time."""
        if shutil.which("ssh") and "aes" in Path("/proc/cpuinfo").read_text().split():
            options: Any = {"stdin": subprocess.DEVNULL, "capture_output": True, **self._process_options()}
            # `ssh -G` prints the settings for this host, without connecting.
            settings = subprocess.run([*self._ssh(), "-G", "--", self.name], check=False, **options).stdout
            if allowed := re.search(r"^ciphers (\S+)", settings.decode(errors="replace"), re.MULTILINE):
                self._ciphers = tuple(sorted(allowed[1].split(","), key=lambda name: "-gcm" not in name))

    def _ssh(self) -> list[str]:
        return [*super()._ssh(), *(["-c", ",".join(self._ciphers)] if self._ciphers else [])]

    @classmethod
    @contextmanager
    def to(cls, target: str) -> Generator[Connection]:
        caller = Caller.find()
        with tempfile.TemporaryDirectory(prefix="tulle-") as directory:
            caller.own(directory)  # after sudo, ssh runs as the original user, and creates its socket here
            connection = cls(target, f"{directory}/control", caller)
            connection.prefer_fast_cipher()
            connection.open()
            try:
                yield connection
            finally:
                connection.close()

    @contextmanager
    def helper(self) -> Generator[Side]:
        """Start a helper on the other host, and check that it has this version of tulle."""
        options: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, **self._process_options()}
        words = self._command_line("tulle move-helper")
        with tempfile.TemporaryFile() as errors:
            # In a session of its own, so that Ctrl-C does not kill ssh. The helper may still be needed to
            # start the source's containers again.
            process = subprocess.Popen(
                words, stderr=errors, start_new_session=True, pipesize=BLOCK, **options
            )
            assert process.stdin is not None
            assert process.stdout is not None
            try:
                with suppress(BrokenPipeError):
                    process.stdin.write(self._first_line())  # the password for sudo, if it needs one
                    process.stdin.flush()
                # The user's shell may print something first.
                greeting = next((line for line in process.stdout if MARK.encode() in line), b"")
                if not greeting.endswith(_GREETING):
                    errors.seek(0)
                    last_error = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
                    detail = f" ({last_error})" if last_error else ""
                    raise UserError(
                        f"cannot run tulle {__version__} as root on {self.name}{detail};"
                        f" install it with `tulle host add {self.name}`"
                    )
                yield RemoteSide(self.name, process.stdout, process.stdin)
            finally:
                with suppress(BrokenPipeError):
                    process.stdin.close()
                process.stdout.close()
                with suppress(subprocess.TimeoutExpired):  # the helper releases its lock when it exits
                    process.wait(10)
                process.kill()
                process.wait()


def serve(host: MoveHost, incoming: IO[bytes], outgoing: IO[bytes]) -> None:
    """The helper: carry out calls until the connection ends."""
    outgoing.write(_GREETING)
    outgoing.flush()
    try:
        while True:
            name, arguments = msgspec.json.decode(_read(incoming)[1])
            try:
                result = _carry_out(host, name, arguments, incoming, outgoing)
            except _Closed:
                raise
            except (UserError, OSError) as error:
                _write(outgoing, _ERROR, str(error).encode(errors="replace"))
            else:
                _write(outgoing, _RESULT, msgspec.json.encode(result))
    except _Closed:
        host.discard_own()  # the staged copies of an unfinished move


def _carry_out(
    host: MoveHost, name: str, arguments: list[Any], incoming: IO[bytes], outgoing: IO[bytes]
) -> object:
    """Run one call in the helper, and return its result."""
    if name == "send":
        for block in host.send(*arguments):
            _write(outgoing, _DATA, block)
        return None
    if name == "receive":
        frames = iter(lambda: _read(incoming), (_RESULT, b""))  # until the result that ends the archive
        archive = (body for _, body in frames)
        try:
            host.receive(arguments[0], archive)
        finally:
            for _ in archive:  # after an error, skip the rest, so that the next frame is a call
                pass
        return None
    method = getattr(host, name)
    # Convert each JSON argument to its parameter's type. The last hint, for the result, is left over.
    types = get_type_hints(method).values()
    return method(*map(msgspec.convert, arguments, types, strict=False))
