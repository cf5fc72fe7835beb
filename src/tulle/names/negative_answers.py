"""Answers queries for names that do not exist, without parsing each of them.

Clients can ask for any number of such names, so a cache of their answers would not help. But two queries that
differ only in the letters of the name get the same answer, except for the id and the repeated question. So
the answer to the first query becomes a template. For a later query, one lookup confirms that the name does
not exist, and its id and question are copied into the template.

    query      id | rest of the header | length | LABEL | DOMAIN | type, class | EDNS record, if any
    offsets    0    _ID                  HEADER   _LABEL           end
"""

from tulle.names.directory import Directory
from tulle.names.question import HEADER
from tulle.names.visible import VisibleNames

_MAX_TEMPLATES = 1024
"""Limit for templates. When it is reached, all are dropped, because making one is cheap."""

_LABEL = HEADER + 1
"""The offset of the first label's text in a query. Its length byte is at ``HEADER``, after the DNS header."""
_ID = 2  # the bytes of the id that begins a message
_TYPE_AND_CLASS = 4  # the bytes after the name in a question


class NegativeAnswers:
    """Answers NXDOMAIN from templates, for names of the form ``LABEL.DOMAIN``. ``domain`` is in wire form."""

    def __init__(self, directory: Directory | VisibleNames, domain: bytes) -> None:
        self._directory = directory
        self._domain = domain
        self._templates: dict[bytes, tuple[bytes, bytes]] = {}
        """The key is a query without its id and the text of its name: the header, the first label's length,
        and all bytes after the name. The value is the answer's bytes before and after the question.
        """

    def learn(self, query: bytes, answer: bytes) -> None:
        """Make a template of the ``answer`` (without its id) to a query for a name that does not exist."""
        end = query.find(self._domain, HEADER) + len(self._domain)  # of the name
        if end != query[HEADER] + _LABEL + len(self._domain):  # not exactly one label before the domain
            return
        if len(self._templates) >= _MAX_TEMPLATES:
            self._templates.clear()
        after_question = end + _TYPE_AND_CLASS - _ID  # ``answer`` lacks the id
        self._templates[query[_ID:_LABEL] + query[end:]] = answer[: HEADER - _ID], answer[after_question:]

    def answer(self, query: bytes) -> bytes | None:
        """The answer; None if the name exists or there is no template. ``query`` may be any bytes."""
        end = query.find(self._domain, HEADER) + len(self._domain)
        template = self._templates.get(query[_ID:_LABEL] + query[end:])
        if template is None or end != query[HEADER] + _LABEL + len(self._domain):
            return None
        if self._directory.exists(query[HEADER:end].lower()):
            return None
        return query[:_ID] + template[0] + query[HEADER : end + _TYPE_AND_CLASS] + template[1]
