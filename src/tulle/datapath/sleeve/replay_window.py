"""Replay protection for the sleeve: remembers the sequence numbers of the datagrams that have arrived."""

_WORD = 64
_WORDS = 1024
_FULL = (1 << _WORD) - 1
REACH = (_WORDS - 1) * _WORD
"""Numbers up to this far below the highest are always remembered. The window moves in whole words, so up to
63 more may be."""


class ReplayWindow:
    """A bit for each of the last ``REACH`` numbers, in a fixed amount of memory.

    The bits are a ring buffer of 64-bit words: ``number >> 6`` selects the word, and ``number & 63`` the bit.
    Numbers below ``first`` count as received.
    """

    def __init__(self, first: int = 0) -> None:
        self._top_word = first >> 6  # the word of the highest number so far
        self._words = [_FULL] * _WORDS
        self._words[self._top_word % _WORDS] = (1 << (first & 63)) - 1
        self.next = first
        """One more than the highest number received."""

    def is_fresh(self, number: int) -> bool:
        """Whether a number was not received yet, and is not too late."""
        word = number >> 6
        if word > self._top_word:
            return True
        if word <= self._top_word - _WORDS:
            return False
        return not self._words[word % _WORDS] >> (number & 63) & 1

    def mark(self, number: int, count: int = 1) -> None:
        """Mark a number as received.

        It may be the first of ``count`` datagrams that are encrypted as one unit. The other numbers then only
        advance ``next``, because a replay of the unit is recognized by its first number.
        """
        word = number >> 6
        top = self._top_word
        if word > top:
            for empty in range(max(top + 1, word - _WORDS + 1), word + 1):
                self._words[empty % _WORDS] = 0
            self._top_word = word
        self._words[word % _WORDS] |= 1 << (number & 63)
        if number + count > self.next:
            self.next = number + count
