"""The HTTP server and client of the daemon's API. The routes are in ``tulle.daemon`` and the features.

- ``server`` serves the routes on the control socket and on any other configured address. ``listen`` parses
  these addresses, and ``sockets`` creates and removes their sockets.
- ``http_listener`` adds timeouts and a limit on clients, and ``browser_guard`` rejects requests from web
  pages.
- ``responses`` and ``validation`` help the routes. An error is one line of text with an HTTP status.
- ``single_instance`` has the lock that allows only one daemon per host.
- ``client`` and ``unix_http`` send requests. Every CLI command imports them, so they must not import aiohttp.
"""
