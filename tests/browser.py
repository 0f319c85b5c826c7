"""A headless browser for tests of pages, driven by the DevTools protocol over pipes."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import Any

import pytest

PROGRAMS = ("chromium", "chromium-browser", "google-chrome")
DESKTOP, PHONE = (1200, 900), (390, 844)
#: A browser starts slowly on a busy machine.
START_S = 60.0
_HIDDEN_WITHOUT_SIGN = """[...document.querySelectorAll("html, main *")].filter((each) => {
  const style = getComputedStyle(each);
  const hint = getComputedStyle(each, "::before");
  const cutsOff = each === document.documentElement || style.overflowX !== "visible";
  const hasHint = style.overflowX === "auto" && hint.display !== "none" && hint.content.includes("scroll");
  const hasSign = hasHint || style.textOverflow === "ellipsis" || each.matches("input, select");
  return cutsOff && each.scrollWidth > each.clientWidth + 1 && !hasSign;
}).map((each) => each.outerHTML.slice(0, 200))"""


class Browser:
    """A page in a browser of its own. Use it as a context manager."""

    def __init__(self, profile: Path, size: tuple[int, int] = DESKTOP, *, dark: bool = False) -> None:
        program = next(filter(None, map(shutil.which, PROGRAMS)), None)
        if program is None:
            text = "no browser: apt-get install chromium, or put chromium or google-chrome on the PATH"
            pytest.fail(text, pytrace=False)
        their_in, self._out = os.pipe()
        self._in, their_out = os.pipe()
        # The browser reads commands from file descriptor 3, and writes answers to 4.
        shell = f'exec 3<&{their_in} 4>&{their_out}; exec "$0" "$@"'
        self._process = subprocess.Popen(
            [
                "/bin/bash", "-c", shell, program, "--headless", "--no-sandbox", "--disable-gpu",
                "--disable-background-networking", "--disable-component-update", "--disable-sync",
                "--no-first-run", "--hide-scrollbars", "--remote-debugging-pipe",
                f"--user-data-dir={profile}", "about:blank",
            ],
            pass_fds=(their_in, their_out), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip
        os.close(their_in)
        os.close(their_out)
        self._buffer, self._number, self._session = b"", 0, ""
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        attached = self._call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]
        self.resize(size)
        self.set_colors(dark=dark)

    def __enter__(self) -> Browser:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()
        os.close(self._in)
        os.close(self._out)

    def resize(self, size: tuple[int, int]) -> None:
        width, height = size
        self._call(
            "Emulation.setDeviceMetricsOverride",
            width=width, height=height, deviceScaleFactor=1, mobile=width < 600,
        )  # fmt: skip

    def set_colors(self, *, dark: bool) -> None:
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self._call("Emulation.setEmulatedMedia", features=[scheme])

    def open(self, url: str) -> None:
        """Open a page, and wait until it is complete."""
        self._call("Page.navigate", url=url)
        self.wait_for("document.readyState === 'complete' && location.href !== 'about:blank'")

    def run(self, script: str) -> Any:
        """Return the value of an expression on the page."""
        done = self._call("Runtime.evaluate", expression=script, returnByValue=True)
        assert "exceptionDetails" not in done, done["exceptionDetails"]
        return done["result"].get("value")

    def wait_for(self, condition: str, deadline_s: float = START_S) -> Any:
        """Wait until an expression is true on the page, and return its value."""
        end = time.monotonic() + deadline_s
        while not (value := self.run(condition)):
            assert time.monotonic() < end, f"{condition} did not come true on: {self.text[:2000]}"
            self.run("0")
        return value

    @property
    def text(self) -> str:
        """The visible text of the page."""
        return str(self.run("document.body.innerText"))

    def click(self, selector: str) -> None:
        """Click in the middle of the first element of a CSS selector, as a user would."""
        x, y = self._middle_of(selector)
        for kind in ("mouseMoved", "mousePressed", "mouseReleased"):
            button = "none" if kind == "mouseMoved" else "left"
            self._call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button=button, clickCount=1)

    def tap(self, selector: str) -> None:
        """Touch the middle of the first element of a CSS selector, without moving the finger."""
        x, y = self._middle_of(selector)
        self._call("Input.dispatchTouchEvent", type="touchStart", touchPoints=[{"x": x, "y": y}])
        self._call("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])

    def type_text(self, text: str) -> None:
        """Insert a text into the field that has the focus."""
        self._call("Input.insertText", text=text)

    def text_of(self, selector: str) -> str:
        """Return the visible text of the first element of a CSS selector, with single spaces."""
        return " ".join(self.run(f"document.querySelector({json.dumps(selector)}).innerText").split())

    def wait_for_text(self, text: str, *, is_shown: bool = True) -> None:
        self.wait_for(f"document.body?.innerText.includes({json.dumps(text)}) === {json.dumps(is_shown)}")

    def hidden_without_sign(self) -> list[str]:
        """Open all folded parts, and return the beginning of each element that cuts its content off silently.

        A sign is an ellipsis, or a displayed hint in an element that can be scrolled.
        """
        self.run("document.querySelectorAll('details').forEach((each) => (each.open = true))")
        self._call(
            "Runtime.evaluate",
            expression="new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))",
            awaitPromise=True,
        )
        return list(self.run(_HIDDEN_WITHOUT_SIGN))

    def _middle_of(self, selector: str) -> list[float]:
        return list(
            self.run(
                f"(() => {{ const it = document.querySelector({json.dumps(selector)});"
                "it.scrollIntoView({block: 'center'}); const box = it.getBoundingClientRect();"
                "return [box.x + box.width / 2, box.y + box.height / 2]; })()"
            )
        )

    def picture(self, file: Path, *, whole: bool = False) -> None:
        """Save what the page shows, or the whole page, as a PNG."""
        shot = self._call("Page.captureScreenshot", captureBeyondViewport=whole)
        file.write_bytes(base64.b64decode(shot["data"]))

    def _call(self, method: str, **params: Any) -> Any:
        self._number += 1
        command = {"id": self._number, "method": method, "params": params}
        if self._session:
            command["sessionId"] = self._session
        os.write(self._out, json.dumps(command).encode() + b"\0")
        while True:
            answer = self._next()
            if answer.get("id") == self._number:
                assert "error" not in answer, answer["error"]
                return answer["result"]

    def _next(self) -> Any:
        while b"\0" not in self._buffer:
            data = os.read(self._in, 65536)
            assert data, "the browser has ended"
            self._buffer += data
        message, _, self._buffer = self._buffer.partition(b"\0")
        return json.loads(message)
