"""TLS for Docker clients that use TCP."""

import ssl

from tulle.config.proxy_options import ProxyOptions
from tulle.errors import UserError


def server_context(options: ProxyOptions) -> ssl.SSLContext | None:
    """The TLS settings for clients on TCP; None: no TLS. Raises UserError for unusable files.

    TLS is on with ``--tls`` or with a certificate. With ``--tlsverify``, clients need a certificate, too.
    """
    if not (options.tls or options.tlsverify or options.tlscert):
        return None
    if not (options.tlscert and options.tlskey):
        raise UserError("the Docker API proxy needs --tlscert and --tlskey for TLS")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(options.tlscert, options.tlskey)
    except (OSError, ssl.SSLError) as error:
        raise UserError(f"{options.tlscert} and {options.tlskey} cannot be used for TLS: {error}") from None
    if options.tlsverify:
        if not options.tlscacert:
            raise UserError("--tlsverify needs --tlscacert, the CA that has signed the clients' certificates")
        try:
            context.load_verify_locations(options.tlscacert)
        except (OSError, ssl.SSLError) as error:
            raise UserError(f"{options.tlscacert} is not a CA's certificate: {error}") from None
        context.verify_mode = ssl.CERT_REQUIRED
    return context
