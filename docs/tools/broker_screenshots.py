"""Take the pictures of the management pages in docs/deploy/broker.md. Run this file without arguments.

It runs `examples/tour` on a broker of its own, and kills a client to show a stuck run. An actor that dies
with each task fills a dead-letter queue. It needs RabbitMQ and Chromium.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from PIL import Image

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

import roleml.essentials as rml  # noqa: E402
from roleml.core.context import ActorProfile, Context  # noqa: E402
from roleml.messaging.rabbitmq import topology  # noqa: E402
from tests.broker.node import Node  # noqa: E402
from tests.browser import Browser  # noqa: E402

TOUR = HERE.parents[1] / "examples" / "tour"
WIDTH = 1060
DEADLINE_S = 120.0
TASKS = "q.client1.trainer.tasks"
EVENT = "x.client1.trainer.trained"
DEAD = topology.dead_queue("lamp")
#: a regular expression for the queues of requests and replies
WORK = "trainer|server.@inbox"
#: The pages refresh every five seconds. At first, they have no rates.
REFRESHED_S = 11.0


class Camera(rml.Role):
    """A role whose process dies with each task."""

    @rml.Task
    def record(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> None:
        os._exit(1)


def host_camera(url: str) -> None:
    actor = rml.Actor(Context.build(ActorProfile("lamp")), broker=url)
    actor.add_role("camera", Camera())
    actor.run()


def dead_letter(url: str) -> None:
    """Call a task that is dead-lettered, since it ends three processes."""
    with rml.Actor(Context.build(ActorProfile("door")), broker=url) as actor:
        asker = rml.Role()
        actor.add_role("asker", asker)
        actor.start()
        camera = subprocess.Popen([sys.executable, __file__, url])
        try:
            wait_until(lambda: is_ready(actor))
            invocation = asker.call_task(rml.RoleInstanceID("lamp", "camera"), "record")
            for _ in range(3):
                camera.wait(DEADLINE_S)
                camera = subprocess.Popen([sys.executable, __file__, url])
            with contextlib.suppress(rml.HandlerError):  # "was dead-lettered"
                invocation.result(DEADLINE_S)
        finally:
            camera.kill()
            camera.wait()


def is_ready(actor: rml.Actor) -> bool:
    """Return true once the camera is in service."""
    report = actor.reports_of(["lamp"])["lamp"]
    return isinstance(report, dict) and report["roles"].get("camera", {}).get("status") == "READY"


def wait_until(condition: Callable[[], object]) -> None:
    end_s = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > end_s:
            raise TimeoutError("the application does not start")
        time.sleep(0.2)


class Pages:
    """The management pages in a browser."""

    def __init__(self, browser: Browser, address: str) -> None:
        self._browser, self._address = browser, address
        browser.open(address)
        browser.wait_for("document.querySelector('input[name=username]') !== null")
        for name in ("username", "password"):
            browser.run(f"document.getElementsByName('{name}')[0].value = 'guest'")
        browser.click("input[type=submit]")
        browser.wait_for("document.body.innerText.includes('Totals')")
        browser.run("store_pref('column-queues-consumers', 'true')")

    def show(self, page: str, title: str, *sections: str) -> None:
        """Open a page, and unfold some of its sections."""
        self._browser.open(f"{self._address}/#/{page}")
        self._browser.wait_for(f"document.querySelector('h1')?.innerText.includes({json.dumps(title)})")
        for section in sections:
            self._browser.run(f"{heading(section, '.section-invisible h2')}?.click()")

    def show_queues(self, pattern: str) -> None:
        self.show("queues", "Queues")
        self._browser.wait_for("document.querySelector('#queues-name') !== null")
        self._browser.run("$('#queues-filter-regex-mode').prop('checked', true)")
        self._browser.run(f"$('#queues-name').val({json.dumps(pattern)}); update_pages('queues', 1)")
        self._browser.wait_for("document.body.innerText.includes('filtered')")

    def get_message(self) -> None:
        self._browser.run("""document.querySelector("input[value='Get Message(s)']").click()""")
        self._browser.wait_for("document.body.innerText.includes('Payload')")

    def save(self, name: str, first: str, last: str) -> None:
        """Save the part of the page between two elements, given as expressions, with few colours."""
        time.sleep(REFRESHED_S)
        top, bottom = self._browser.run(
            f"[{first}.getBoundingClientRect().top, {last}.getBoundingClientRect().bottom]"
        )
        file = HERE.parent / "images/broker" / f"{name}.png"
        self._browser.picture(file)
        with Image.open(file) as whole:
            part = whole.convert("RGB").crop((15, max(0, int(top) - 6), WIDTH - 15, int(bottom) + 8))
        part.quantize(128, Image.Quantize.FASTOCTREE, dither=Image.Dither.NONE).save(file, optimize=True)


def heading(title: str, selector: str = "h2") -> str:
    """Return an expression for the heading of a section."""
    return f"[...document.querySelectorAll('{selector}')].find(each => each.innerText.startsWith('{title}'))"


def element(selector: str) -> str:
    return f"document.querySelector('{selector}')"


def take_pictures(pages: Pages, url: str, client2: subprocess.Popen[bytes]) -> None:
    table, bindings = element("table.list"), heading("Bindings")
    diagram = element(".bindings-wrapper")

    pages.show(f"queues/%2F/{TASKS}", TASKS, "Consumers", "Bindings")
    pages.save("role", heading("Consumers"), element(".bindings-wrapper span.queue"))
    pages.show(f"exchanges/%2F/{EVENT}", EVENT, "Bindings")
    pages.save("event", bindings, diagram)
    pages.show(f"exchanges/%2F/{EVENT}.where", f"{EVENT}.where", "Bindings")
    pages.save("condition", bindings, diagram)
    pages.show("connections", "Connections")
    pages.save("connections", table, table)
    pages.show_queues("q.client1")
    pages.save("actor", table, table)
    pages.show_queues(WORK)
    pages.save("healthy", element("body"), table)

    client2.kill()
    time.sleep(3 * REFRESHED_S)  # until the rates have fallen to zero
    pages.save("stuck", table, table)

    dead_letter(url)
    pages.show(f"queues/%2F/{DEAD}", DEAD, "Get messages")
    pages.get_message()
    pages.save("dead", element("#msg-wrapper table"), element("#msg-wrapper"))


def start(actor: str, url: str, folder: Path) -> subprocess.Popen[bytes]:
    """Start an actor of the tour, and wait until its roles are ready."""
    ready = folder / f"{actor}.ready"
    options = ["--actor", actor, "--broker", url, "--ready-file", str(ready)]
    process = subprocess.Popen([sys.executable, "-m", "roleml", "run", "tour.yaml", *options], cwd=TOUR)
    wait_until(lambda: ready.exists() or process.poll() is not None)
    return process


def main() -> None:
    settings = {"collect_statistics_interval": "5000", "cluster_name": "roleml"}
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(Node(plugins=["rabbitmq_management"], settings=settings))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        actors = {}
        for name in ("client1", "client2", "monitor", "server"):
            actors[name] = stack.enter_context(start(name, node.url(), folder))
            stack.callback(actors[name].kill)
        browser = stack.enter_context(Browser(folder / "browser", (WIDTH, 2400)))
        pages = Pages(browser, f"http://127.0.0.1:{node.management_port}")
        take_pictures(pages, node.url(), actors["client2"])


if __name__ == "__main__":
    host_camera(sys.argv[1]) if len(sys.argv) > 1 else main()
