"""A real browser: Debian's Chromium without a window, controlled by the DevTools protocol over two pipes."""

import base64
import json
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

PROGRAMS = ("chromium-headless-shell", "chromium")


def program() -> str | None:
    """The path of an installed browser."""
    return next(filter(None, map(shutil.which, PROGRAMS)), None)


class BrowserError(Exception):
    """The browser refused something, or a script of the test failed."""


class Browser:
    """One page. ``prefix``: the begin of the command, for example to run it in a network namespace."""

    def __init__(self, prefix: Sequence[str] = ()) -> None:
        found = program()
        assert found is not None
        self._profile = tempfile.mkdtemp(prefix="tulle-browser-")
        options = "--headless --no-sandbox --disable-gpu --disable-dev-shm-usage --hide-scrollbars"
        command = 'exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null'
        arguments = [found, *options.split(), "--remote-debugging-pipe", f"--user-data-dir={self._profile}"]
        self._process = subprocess.Popen(
            [*prefix, "sh", "-c", command, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        self._session: dict[str, str] = {}
        self._last = 0
        self.console: list[str] = []
        """Errors and messages of the page, refusals by its policy among them."""
        target = self.do("Target.createTarget", url="about:blank")["targetId"]
        self._session = {
            "sessionId": self.do("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        }
        for domain in ("Page", "Runtime", "Log"):
            self.do(f"{domain}.enable")

    def __enter__(self) -> Browser:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(BrowserError, OSError):
            self._session = {}
            self.do("Browser.close")
        self._process.communicate()
        shutil.rmtree(self._profile, ignore_errors=True)

    def do(self, method: str, **parameters: object) -> Any:
        """Call a method of the protocol, and return its result."""
        self._last += 1
        message = {"id": self._last, "method": method, "params": parameters, **self._session}
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(message).encode() + b"\0")
        self._process.stdin.flush()
        while (answer := self._read()).get("id") != self._last:
            self._note(answer)
        if "error" in answer:
            raise BrowserError(f"{method}: {answer['error']['message']}")
        return answer["result"]

    def _read(self) -> dict[str, Any]:
        assert self._process.stdout is not None
        text = bytearray()
        while not text.endswith(b"\0"):
            if not (byte := self._process.stdout.read(1)):
                raise BrowserError("the browser has exited")
            text += byte
        answer: dict[str, Any] = json.loads(text[:-1])
        return answer

    def _note(self, event: dict[str, Any]) -> None:
        parameters = event.get("params", {})
        if event.get("method") == "Log.entryAdded":
            self.console.append(parameters["entry"]["text"])
        elif event.get("method") == "Runtime.exceptionThrown":
            details = parameters["exceptionDetails"]
            self.console.append(details.get("exception", {}).get("description", details["text"]))

    def open(self, url: str) -> None:
        """Go to a page. Raises BrowserError if that fails."""
        if reason := self.do("Page.navigate", url=url).get("errorText"):
            raise BrowserError(f"{url}: {reason}")
        self.wait("document.readyState === 'complete'")

    def run(self, script: str) -> Any:
        """The value of a JavaScript expression, after its promise is kept."""
        result = self.do("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise BrowserError(result["exceptionDetails"]["exception"].get("description", "an error"))
        return result["result"].get("value")

    def wait(self, condition: str, seconds: int = 60) -> None:
        """Wait until an expression is true. An error in it means that an element is not there yet."""
        script = f"""new Promise((resolve, reject) => {{
            const end = Date.now() + {seconds * 1000};
            const holds = () => {{ try {{ return {condition}; }} catch {{ return false; }} }};
            const look = () => holds() ? resolve() : Date.now() > end ? reject(new Error("in vain: " +
                document.body.innerText.slice(0, 2000))) : setTimeout(look, 50);
            look();
        }})"""
        self.run(script)

    def press(self, key: str, code: int = 0, text: str = "", modifiers: int = 0) -> None:
        """Press and release a key. ``modifiers`` is 8 for Shift."""
        event = {"key": key, "windowsVirtualKeyCode": code, "text": text, "modifiers": modifiers}
        for kind in ("keyDown", "keyUp"):
            self.do("Input.dispatchKeyEvent", type=kind, **event)

    def type(self, text: str) -> None:
        """Type at the caret of the focused field."""
        for character in text:
            self.press(character, text=character)

    def mouse(self, action: str, element: str) -> None:
        """Press or release the button at the centre of an element, which is given as an expression.

        As with a real mouse, the event reaches whatever is on top there.
        """
        x, y = self.run(
            f"(box => [box.x + box.width / 2, box.y + box.height / 2])({element}.getBoundingClientRect())"
        )
        self.do("Input.dispatchMouseEvent", type=f"mouse{action}", x=x, y=y, button="left", clickCount=1)

    def click(self, element: str) -> None:
        """Scroll to an element, and click it with the mouse."""
        self.wait(element)
        self.run(f"{element}.scrollIntoView({{block: 'nearest'}})")
        for action in ("Pressed", "Released"):
            self.mouse(action, element)

    def screen(
        self, width: int, height: int, dark: bool = False, scale: float = 1, phone: bool = False
    ) -> None:
        """Set the size of the window, and the colours that the user prefers."""
        self.do(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=scale,
            mobile=phone,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.do("Emulation.setEmulatedMedia", features=[scheme])

    def picture(self, path: Path, whole: bool = False) -> None:
        """Save what the window shows, or the whole page, as PNG."""
        data = self.do("Page.captureScreenshot", captureBeyondViewport=whole)["data"]
        path.write_bytes(base64.b64decode(data))
