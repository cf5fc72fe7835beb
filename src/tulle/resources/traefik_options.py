"""Validates containers' Traefik labels against the options of Traefik 3.8, and parses them.

Traefik refuses a whole configuration for one unknown option or wrong value, so each label is checked
first. An unknown option that resembles a known one is reported as a mistake. Any other unknown option may
belong to a later Traefik, and raises ``NewOption``.
"""

import difflib
import re
from functools import cache
from typing import Any

from tulle.errors import UserError

Path = tuple[str | int, ...]
"""The parts of a label's key after "traefik.". A number is the index in a list."""
OFF = "false"
"""The value of a section that is turned off, such as ``tls``. Traefik ignores the options in it."""

# Each entry is `PLACES: OPTIONS`, and allows the label `traefik.PLACE.OPTION` for each combination. A place
# without a protocol is below `http.middlewares.*`. In a path, `*` is any name, `**` any rest, and `[]` an
# index. An option's last sign is its type:
#
#     (none) text    , list    ? boolean    ! turns a section on or off    # number    % port    ~ duration
#
# So `ratelimit: average#` allows `traefik.http.middlewares.NAME.ratelimit.average=100`.
_OPTIONS = """
http.routers.* tcp.routers.* udp.routers.*: entrypoints, service
http.routers.* tcp.routers.*: middlewares, rule rulesyntax priority# tls! tls.options tls.certresolver
    tls.domains.[].main tls.domains.[].sans,
http.routers.*: parentrefs, respondingtimeouts.readtimeout~ respondingtimeouts.writetimeout~
http.routers.*.observability: accesslogs? metrics? tracing? traceverbosity
tcp.routers.*: tls.passthrough?
tls.stores.*.defaultgeneratedcert: resolver domain.main domain.sans,
http.services.*: middlewares,
http.services.*.loadbalancer tcp.services.*.loadbalancer udp.services.*.loadbalancer: server.port%
http.services.*.loadbalancer tcp.services.*.loadbalancer: serverstransport healthcheck.port#
    healthcheck.interval~ healthcheck.unhealthyinterval~ healthcheck.timeout~
http.services.*.loadbalancer: server.url server.scheme server.weight# server.preservepath? strategy sticky!
    sticky.cookie! passhostheader? responseforwarding.flushinterval~ passivehealthcheck.failurewindow~
    passivehealthcheck.maxfailedattempts#
http.services.*.loadbalancer.sticky.cookie: name secure? httponly? samesite maxage# path domain
http.services.*.loadbalancer.healthcheck: scheme mode path method status# hostname followredirects? headers.*
tcp.services.*.loadbalancer: server.tls? proxyprotocol! proxyprotocol.version# terminationdelay# healthcheck!
    healthcheck.send healthcheck.expect
tcp.middlewares.*: inflightconn.amount# ipallowlist.sourcerange, ipwhitelist.sourcerange,
http.middlewares.*: addprefix.prefix stripprefix.prefixes, stripprefix.forceslash? stripprefixregex.regex,
    replacepath.path replacepathregex.regex replacepathregex.replacement chain.middlewares, compress!
    contenttype! contenttype.autodetect? grpcweb.alloworigins, inflightreq.amount#
    ipallowlist.rejectstatuscode# plugin.*.**
basicauth digestauth: users, usersfile realm removeheader? headerfield
buffering: maxrequestbodybytes# memrequestbodybytes# maxresponsebodybytes# memresponsebodybytes#
    retryexpression disablerequestbuffer? disableresponsebuffer?
circuitbreaker: expression checkperiod~ fallbackduration~ recoveryduration~ responsecode#
compress: excludedcontenttypes, includedcontenttypes, minresponsebodybytes# encodings, defaultencoding
encodedcharacters: allowencodedslash? allowencodedbackslash? allowencodednullcharacter? allowencodedsemicolon?
    allowencodedpercent? allowencodedquestionmark? allowencodedhash?
errors: status, statusrewrites.*# service query errorrequestheaders,
forwardauth: address tls.caoptional? trustforwardheader? authresponseheaders, authresponseheadersregex
    authrequestheaders, maxresponsebodysize# addauthcookiestoresponse, headerfield forwardbody? maxbodysize#
    preservelocationheader? preserverequestmethod? authsigninurl
forwardauth.tls ratelimit.redis.tls: ca cert key insecureskipverify?
headers: customrequestheaders.* customresponseheaders.* accesscontrolallowcredentials?
    accesscontrolallowheaders, accesscontrolallowmethods, accesscontrolalloworiginlist,
    accesscontrolalloworiginlistregex, accesscontrolexposeheaders, accesscontrolmaxage# addvaryheader?
    allowedhosts, hostsproxyheaders, sslproxyheaders.* stsseconds# stsincludesubdomains? stspreload?
    forcestsheader? framedeny? customframeoptionsvalue contenttypenosniff? browserxssfilter?
    custombrowserxssvalue contentsecuritypolicy contentsecuritypolicyreportonly publickey referrerpolicy
    permissionspolicy isdevelopment? featurepolicy sslredirect? ssltemporaryredirect? sslhost sslforcehost?
ipallowlist ipwhitelist: sourcerange, ipstrategy!
ipallowlist ipwhitelist inflightreq.sourcecriterion ratelimit.sourcecriterion: ipstrategy.depth#
    ipstrategy.excludedips, ipstrategy.ipv6subnet#
inflightreq.sourcecriterion ratelimit.sourcecriterion: requestheadername requesthost?
passtlsclientcert: pem? info.notafter? info.notbefore? info.sans? info.serialnumber?
    info.subject.organizationalunit? passcertificate?
passtlsclientcert.info.subject passtlsclientcert.info.issuer: country? province? locality? organization?
    commonname? serialnumber? domaincomponent?
ratelimit: average# period~ burst#
ratelimit.redis: endpoints, username password db# poolsize# minidleconns# maxactiveconns# readtimeout~
    writetimeout~ dialtimeout~
redirectregex: regex replacement permanent?
redirectscheme: scheme port permanent?
retry: attempts# timeout~ initialinterval~ maxrequestbodybytes# status, disableretryonnetworkerror?
    retrynonidempotentmethod?
tap.request tap.response: service path timeout~ rejectonrecorderror? recordbody? maxrecordbodysize#
tap.response: requestheaders,
"""
_TEXT = r"[^\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff║]*"
"""Excludes characters that break the YAML that Traefik reads, and ║, which Traefik uses to mark lists."""
_DURATION_PART = r"(?=\.?[0-9])([0-9]{0,9}(\.[0-9]{0,9})?(ns|[uµμ]s|ms|s)|[0-9]{0,5}(\.[0-9]{0,9})?[mh])"
"""The limits keep the sum within Go's 64 bits of nanoseconds."""
_TYPES = {
    "": (_TEXT, "a text that Traefik reads"),
    ",": (_TEXT, "a list that Traefik reads"),
    "?": (r"[01tfTF]|[tT]rue|TRUE|[fF]alse|FALSE", "true or false"),
    "!": (r"[01tfTF]?|(?i:true|false)", "true or false"),
    "#": (r"[+-]?[0-9]{1,18}", "a number"),
    "%": (r"[0-9]{0,5}", "a port number"),
    "~": (rf"[+-]?([0-9]{{1,9}}|({_DURATION_PART}){{1,4}})", "a duration like 10s"),
}
"""For each type sign: the pattern of its values, and their description for error messages."""
_PART = re.compile(r"([\w@:+-]{1,200})(?:\[(\d{1,3})\])?", re.ASCII)
_MAX_DEPTH = 16
_OBJECT_DEPTH = 3
"""The number of parts of a path that identify a router, service or middleware: protocol, kind and name."""


class NewOption(UserError):
    """A label has an option that a later Traefik may know. ``path`` ends with its first unknown part."""

    def __init__(self, key: str, path: Path) -> None:
        super().__init__(f"{key[:200]!r} is not an option of Traefik 3.8")
        self.path = path


@cache
def _tree() -> dict[str, Any]:
    """``_OPTIONS`` as nested dicts, one level for each dotted part of a label. The key "" marks a complete
    option, and holds its type sign.
    """
    tree: dict[str, Any] = {}
    for line in _OPTIONS.replace("\n ", " ").strip().splitlines():
        places, options = (words.split() for words in line.split(":"))
        for path in (f"{place}.{option}" for place in places for option in options):
            node, name = tree, path.rstrip(",?!#%~")
            prefix = "" if path.startswith(("http.", "tcp.", "udp.", "tls.")) else "http.middlewares.*."
            for part in (prefix + name).split("."):
                node = node.setdefault(part, {})
            node[""] = path[len(name) :]
    return tree


@cache
def _first_words() -> set[str]:
    """The words that can follow the name of any router, service or middleware, such as "rule".

    They reveal a misplaced option, such as a router's option on a service.
    """
    return {word for kinds in _tree().values() for objects in kinds.values() for word in objects["*"]}


def _may_be_new(word: str, node: dict[str, Any], depth: int) -> bool:
    """Whether an unknown part of a label may be a later Traefik's option, and is not misspelt or misplaced.

    ``node`` is the level of ``_tree`` that lacks the word, and ``depth`` the number of parts before the word.
    """
    known = _first_words() if depth == _OBJECT_DEPTH else node.keys() - {"", "[]"}
    return depth >= _OBJECT_DEPTH and bool(known) and not difflib.get_close_matches(word, known, 1, 0.8)


def parse_label(key: str, value: str) -> tuple[Path, str | list[str]]:
    """The place of a label in the configuration, and its value there. Raises NewOption and UserError."""
    unknown = UserError(f"{key[:200]!r} is not an option of Traefik")
    node, path = _tree(), list[str | int]()
    for part in key.split(".", _MAX_DEPTH)[1:]:
        if (match := _PART.fullmatch(part)) is None:
            raise unknown
        name, index = match.groups()
        if "**" in node:  # a plugin's options: any further part is valid, and is text
            node = {"**": {}, "": ""}
        else:
            is_option_word = "*" not in node  # otherwise the user chooses this name, and it keeps its case
            if is_option_word:
                name = name.lower()
                if name not in node:
                    raise NewOption(key, (*path, name)) if _may_be_new(name, node, len(path)) else unknown
            # Descend one level. An index on a part that is not a list gives {}, which no label completes.
            node = node.get("*") or node.get(name, {})
            if index:
                node = node.get("[]", {})
        path += [name, int(index)] if index else [name]
    if "" not in node:  # the key ends before an option is complete
        raise unknown
    type_sign = node[""]
    pattern, expected = _TYPES[type_sign]
    if not re.fullmatch(pattern, value):
        raise UserError(f"the value of {key} is not {expected}")
    if type_sign == "!":
        # As in Traefik, any other value turns a section off, even "1" or "t" (``node.Disabled`` in
        # traefik/paerser's parser/nodes_metadata.go).
        return tuple(path), "true" if value.lower() in ("", "true") else OFF
    if type_sign == ",":
        return tuple(path), [item.strip() for item in value.split(",")] if value else []
    return tuple(path), value
