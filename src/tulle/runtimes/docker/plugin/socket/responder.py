"""Responds to Docker while no daemon runs.

Docker contacts the driver of its networks at boot and whenever a container on one starts or stops, and
retries for 15 seconds each time. This small process holds the plugin's listening socket, SOCKET. A daemon
*borrows* it by connecting to a second socket, LEASE, over which it gets the descriptor. The loan ends when
that connection closes. When the daemon stops, the process responds itself: it accepts everything that frees
resources, which the next daemon detects, and refuses everything else with the reason. New requests wait for
RESTART_TIME in case the daemon is restarting.

On LEASE, the responder sends the descriptor, or the reason why it cannot. The daemon sends nothing but END.

Only one process may accept connections on SOCKET at a time. If the responder restarts during a loan, the new
responder does not know of that loan. So the daemon also locks the socket (``lockf``), and no responder
accepts a connection while it is locked. If several responders run, the last to bind LEASE stays, and the
others exit.

Started by its path, with Python's standard library alone: RESPONDER.py SOCKET LEASE. systemd can start it
with both sockets, so that Docker gets responses from boot on (``tulle-docker.socket``).
"""

import contextlib
import fcntl
import http.client
import http.server
import json
import os
import selectors
import socket
import sys
import threading
import time

Response = dict[str, object]

# The calls that only free resources or inform the driver. Without a daemon, they succeed without any effect.
ACCEPTED = (
    "NetworkDriver.DeleteNetwork",
    "NetworkDriver.FreeNetwork",
    "NetworkDriver.DeleteEndpoint",
    "NetworkDriver.Leave",
    "NetworkDriver.DiscoverNew",
    "NetworkDriver.DiscoverDelete",
    "NetworkDriver.RevokeExternalConnectivity",
    "IpamDriver.ReleasePool",
    "IpamDriver.ReleaseAddress",
)
FIXED: dict[str, Response] = {
    "Plugin.Activate": {"Implements": ["NetworkDriver", "IpamDriver"]},
    "NetworkDriver.GetCapabilities": {"Scope": "local", "ConnectivityScope": "global"},
    "IpamDriver.GetCapabilities": {"RequiresMACAddress": False, "RequiresRequestReplay": False},
    "IpamDriver.GetDefaultAddressSpaces": {
        "LocalDefaultAddressSpace": "TulleLocal",
        "GlobalDefaultAddressSpace": "TulleLocal",
    },
}
"""Constant responses, which the daemon gives too. Docker need not replay requests after a restart."""

NOT_READY = "[tulle 503]"
"""The end of each error that a later attempt can avoid. Docker stores errors of containers only as text."""

REFUSAL: Response = {"Err": f"tulle is not running on this host; start it with `tulle up` {NOT_READY}"}
END = b"end"
"""The daemon's message to end this process, when Docker has no tulle networks left."""

RESTART_TIME = 5.0
"""Seconds for which new requests wait after the daemon has stopped, because it may be restarting."""

CHECK_INTERVAL = 2.0
"""Seconds between checks that the files of the sockets exist."""

_FIRST_FILE = 3
"""The descriptor of the first socket from systemd."""

MAX_REASON_SIZE = 200
"""Bytes of the reason why a daemon cannot get the socket."""

_LOCK_RETRY_DELAY = 0.05
_UCRED_SIZE = 12  # bytes of ``struct ucred``: pid, uid and gid
_TIMEOUT = 10.0  # seconds for Docker to send its request
_DAEMON_TIMEOUT = 60.0  # seconds for a daemon to respond to a forwarded request
_MAX_BODY_SIZE = 1 << 20


def answer(call: str) -> tuple[int, Response]:
    """Status and body for a call while no daemon runs."""
    if call in ACCEPTED:
        return 200, {}
    if call in FIXED:
        return 200, FIXED[call]
    return 503, REFUSAL


class _Handler(http.server.BaseHTTPRequestHandler):
    """Handles one request per connection, because the next one may be for a daemon."""

    timeout = _TIMEOUT

    def do_POST(self) -> None:
        """Read the body, respond, close."""
        request = self.rfile.read(min(int(self.headers.get("Content-Length") or 0), _MAX_BODY_SIZE))
        status, reply = answer(self.path.lstrip("/"))
        body = json.dumps(reply).encode()
        # Instead of refusing, wait for a daemon that restarts, and forward the request to it.
        responder = self.server
        if reply is REFUSAL and isinstance(responder, Responder) and responder.wait_for_daemon():
            with contextlib.suppress(OSError, http.client.HTTPException):
                status, body = responder.ask_daemon(self.path, request)
        self.send_response(status)
        self.send_header("Content-Type", "application/vnd.docker.plugins.v1.1+json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""


class Responder:
    """Lends the plugin's socket to at most one daemon, and responds to Docker itself in between."""

    def __init__(self, path: str, lease: str, inherited: dict[str, socket.socket] | None = None) -> None:
        """``inherited`` are listening sockets by path, whose files are not removed at the end."""
        self._path = path
        self._selector = selectors.DefaultSelector()
        self._inherited = inherited or {}
        self._lease_listener = self._inherited.get(lease) or _bound(lease)
        self._lease_path = lease
        self._lease_inode = _inode_of(lease)
        self._borrower: socket.socket | None = None
        """A daemon's connection to LEASE; None while the socket is not lent."""
        self._lent = threading.Event()  # set during a loan, for the threads that wait for a daemon
        self._unlent_since = time.monotonic()
        """When a daemon last had the socket, or else when this process started."""
        self._listener = self._inherited.get(path) or _bound(path)
        self._selector.register(self._lease_listener, selectors.EVENT_READ)
        self._selector.register(self._listener, selectors.EVENT_READ)

    def wait_for_daemon(self) -> bool:
        """Whether a daemon has the socket, or gets it within RESTART_TIME."""
        return self._lent.wait(max(0.0, self._unlent_since + RESTART_TIME - time.monotonic()))

    def ask_daemon(self, call: str, body: bytes) -> tuple[int, bytes]:
        """Status and body of the daemon's response. Raises OSError or HTTPException."""
        connection = http.client.HTTPConnection("localhost")
        with (
            contextlib.closing(connection),
            socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as daemon_socket,
        ):
            daemon_socket.settimeout(_DAEMON_TIMEOUT)
            daemon_socket.connect(self._path)
            connection.sock = daemon_socket
            connection.request("POST", call, body)
            reply = connection.getresponse()
            return reply.status, reply.read()

    def serve(self) -> None:
        """Serve until a daemon sends END, or another responder has taken over."""
        while True:
            ready = [key.fileobj for key, _ in self._selector.select(CHECK_INTERVAL)]
            if not ready:  # idle, so check the files of the sockets
                if _inode_of(self._lease_path) not in (None, self._lease_inode):
                    return  # another responder has bound LEASE
                self._restore_files()
            elif self._borrower in ready:  # handle one socket per pass: each can replace the others
                if self._has_received_end():
                    return
            elif self._lease_listener in ready:
                self._lend()
            else:  # Docker connects to SOCKET, which is in the selector only while it is not lent
                self._respond()

    def _restore_files(self) -> None:
        """Open sockets again whose files were removed. The daemon does that while it has the socket."""
        with contextlib.suppress(OSError):  # the directory is not writable now; the next check may succeed
            if not os.path.exists(self._lease_path):
                self._lease_listener = self._replaced(self._lease_listener, self._lease_path)
                self._lease_inode = _inode_of(self._lease_path)
            if self._borrower is None and not os.path.exists(self._path):
                self._listener = self._replaced(self._listener, self._path)

    def _replaced(self, listener: socket.socket, path: str) -> socket.socket:
        """Close ``listener``, and return a new socket at ``path`` that takes its place in the selector."""
        new = _bound(path)
        self._selector.unregister(listener)
        listener.close()
        self._selector.register(new, selectors.EVENT_READ)
        return new

    def _lend(self) -> None:
        """Accept a daemon's connection to LEASE, and send it the socket.

        If another daemon has the socket, the connection is closed without a message. After an error, the
        message is the reason.
        """
        try:
            borrower, _ = self._lease_listener.accept()
        except OSError:  # the client has disconnected
            return
        if self._borrower is not None and _has_gone(self._borrower):
            self._take_back(self._borrower)
        if self._borrower is not None:
            borrower.close()
            return
        if not _listens_at(self._listener, self._path):
            try:
                self._listener = self._replaced(self._listener, self._path)
            except OSError as error:  # for example a full disk; the daemon tries again
                with borrower, contextlib.suppress(OSError):
                    borrower.send(str(error).encode()[:MAX_REASON_SIZE])
                return
        self._selector.unregister(self._listener)
        self._borrower = borrower
        self._lent.set()
        self._selector.register(borrower, selectors.EVENT_READ)
        with contextlib.suppress(OSError):
            socket.send_fds(borrower, [b"yours"], [self._listener.fileno()])

    def _has_received_end(self) -> bool:
        """Read the daemon's connection, which has become readable, and return whether it has sent END.

        After END, remove the files of the sockets. Otherwise the daemon has stopped, so take the socket back.
        """
        borrower = self._borrower
        assert borrower is not None
        try:
            reply = borrower.recv(16)
        except OSError:
            reply = b""
        if reply == END:
            for path in {self._path, self._lease_path} - self._inherited.keys():
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(path)
            return True
        self._take_back(borrower)
        return False

    def _take_back(self, borrower: socket.socket) -> None:
        self._selector.unregister(borrower)
        borrower.close()
        self._borrower = None
        self._lent.clear()
        self._unlent_since = time.monotonic()
        self._selector.register(self._listener, selectors.EVENT_READ)

    def _respond(self) -> None:
        """Accept a connection from Docker. A thread handles it, because it may wait for a daemon."""
        if _is_locked(self._listener):  # by a daemon that borrowed it from the previous responder
            time.sleep(_LOCK_RETRY_DELAY)
            self._unlent_since = time.monotonic()
            return
        try:
            connection, _ = self._listener.accept()
        except OSError:
            return
        threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError, ValueError):
            _Handler(connection, ("", 0), self)  # type: ignore[arg-type]


def _has_gone(borrower: socket.socket) -> bool:
    """Whether a daemon has closed its connection."""
    try:
        return borrower.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def _is_locked(listener: socket.socket) -> bool:
    try:
        fcntl.lockf(listener, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.lockf(listener, fcntl.LOCK_UN)
    except OSError as error:  # a security policy may forbid locks
        return isinstance(error, BlockingIOError)
    return False


def _listens_at(listener: socket.socket, path: str) -> bool:
    """Whether the file belongs to this socket. systemd keeps passing a socket whose file was replaced.

    This connects to the file, and compares the process that listens there with the creator of ``listener``.
    """
    # On both sockets, this option returns the process that has called ``listen``.
    creator = socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED_SIZE
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
        try:
            probe.connect(path)
        except OSError as error:  # a full queue has requests that must not be lost
            return isinstance(error, BlockingIOError)
        return probe.getsockopt(*creator) == listener.getsockopt(*creator)


def _inode_of(path: str) -> int | None:
    try:
        return os.lstat(path).st_ino
    except OSError:
        return None


def _bound(path: str) -> socket.socket:
    """A socket for root only. Replaces the file of an earlier process."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    before = os.umask(0o177)
    try:
        listener.bind(path)
    finally:
        os.umask(before)
    listener.listen(128)
    listener.setblocking(False)
    return listener


def _is_served(path: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
        except OSError:
            return False
        return True


def _from_systemd() -> dict[str, socket.socket]:
    """The sockets that systemd passed to this process, by path."""
    if os.environ.get("LISTEN_PID") != str(os.getpid()):
        return {}
    count = int(os.environ.get("LISTEN_FDS", "0"))
    sockets = [socket.socket(fileno=number) for number in range(_FIRST_FILE, _FIRST_FILE + count)]
    for sock in sockets:
        sock.setblocking(False)
    return {str(sock.getsockname()): sock for sock in sockets}


def main() -> None:
    """Open the sockets and continue in the background, unless another responder runs.

    With sockets from systemd, stay in the foreground.
    """
    path, lease = sys.argv[1:3]
    inherited = _from_systemd()
    if inherited:
        Responder(path, lease, inherited).serve()
        return
    if _is_served(lease):
        return
    responder = Responder(path, lease)
    if os.fork() == 0:
        os.setsid()
        nowhere = os.open(os.devnull, os.O_RDWR)
        for stream in (0, 1, 2):
            os.dup2(nowhere, stream)
        responder.serve()


if __name__ == "__main__":
    main()
