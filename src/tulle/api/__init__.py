"""The HTTP server and client of the API. The routes are in ``tulle.daemon`` and the features.

``server`` serves the routes on the control socket and any other configured addresses, with the timeouts and
client limits of ``http_listener``. ``browser_guard`` rejects requests from web pages. Errors are one line of
text with an HTTP status (``responses``). The package creates and removes the socket files, and holds the lock
that allows only one daemon per host (``single_instance``).

The CLI imports ``client`` and ``unix_http`` for every command, so these must not import aiohttp.
"""
