"""Replacements for collaborators that, unlike a mock, accept only what the test expects."""

from collections.abc import Awaitable, Callable
from typing import Any, NoReturn

import pytest


class _Unused:
    # pytest.fail raises no ``Exception``, so the code under test cannot catch it by accident.

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):  # pytest, copy and inspect look for optional private attributes
            raise AttributeError(name)
        pytest.fail(f"the test passes UNUSED, but the code reads its attribute {name!r}")

    def __setattr__(self, name: str, value: object) -> NoReturn:
        pytest.fail(f"the test passes UNUSED, but the code sets its attribute {name!r}")

    def __call__(self, *arguments: object, **keywords: object) -> NoReturn:
        pytest.fail("the test passes UNUSED, but the code calls it")

    def __repr__(self) -> str:
        return "UNUSED"


UNUSED: Any = _Unused()
"""An argument that the tested code must not need. Any use fails the test."""


def returning[T](value: T) -> Callable[..., T]:
    return lambda *_, **__: value


def raising(error: BaseException | type[BaseException]) -> Callable[..., NoReturn]:
    def fail(*_: object, **__: object) -> NoReturn:
        raise error

    return fail


def async_returning[T](value: T) -> Callable[..., Awaitable[T]]:
    async def respond(*_: object, **__: object) -> T:
        return value

    return respond


def async_raising(error: BaseException | type[BaseException]) -> Callable[..., Awaitable[NoReturn]]:
    async def fail(*_: object, **__: object) -> NoReturn:
        raise error

    return fail
