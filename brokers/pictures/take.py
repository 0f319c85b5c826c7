"""Take the pictures of the management pages in brokers/README.md: `python brokers/pictures/take.py`.

It runs `roleml demo --processes` on a broker of its own, and an actor that dies with each task. It needs
RabbitMQ and Chromium.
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

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

import roleml.essentials as rml  # noqa: E402
from roleml.core.context import ActorProfile, Context  # noqa: E402
from roleml.messaging.rabbitmq import topology  # noqa: E402
from tests.broker.node import Node  # noqa: E402
from tests.browser import Browser  # noqa: E402

WIDTH = 1060
DEADLINE_S = 120.0
TRAINER = "q.client1.trainer.tasks"
DEAD = topology.dead_queue("lamp")
#: a regular expression for queues
SOME_ACTORS = "q.(client1|server|lamp)."
#: The pages refresh every five seconds. At first, they have no rates.
REFRESHED_S = 6.0
#: height of the bar that covers the top of a page
BAR_HEIGHT = 130
EVENT = "x.server.coordinator.round-completed"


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


def take_pictures(browser: Browser, pages: str) -> None:
    def show(page: str, title: str) -> None:
        browser.open(f"{pages}/#/{page}")
        browser.wait_for(f"document.querySelector('h1')?.innerText.includes({json.dumps(title)})")

    def unfold(title: str) -> None:
        headers = "[...document.querySelectorAll('.section-invisible h2')]"
        browser.run(f"{headers}.find(each => each.innerText.startsWith({json.dumps(title)}))?.click()")

    def save(name: str, height: int, section: str = "") -> None:
        """Save the page, or what follows the title of a section."""
        time.sleep(REFRESHED_S)
        browser.resize((WIDTH, height))
        if section:
            headers = "[...document.querySelectorAll('h2')]"
            browser.run(f"{headers}.find(each => each.innerText.startsWith('{section}')).scrollIntoView()")
            browser.run(f"scrollBy(0, -{BAR_HEIGHT})")
        browser.picture(HERE / f"{name}.png")

    browser.open(pages)
    browser.wait_for("document.querySelector('input[name=username]') !== null")
    browser.run(
        "for (const name of ['username', 'password']) document.getElementsByName(name)[0].value = 'guest'"
    )
    browser.click("input[type=submit]")
    browser.wait_for("document.body.innerText.includes('Totals')")

    show("connections", "Connections")
    save("connections", 700)

    show("queues", "Queues")
    browser.run("$('#queues-filter-regex-mode').prop('checked', true)")
    browser.run(f"$('#queues-name').val({json.dumps(SOME_ACTORS)}); update_pages('queues', 1)")
    browser.wait_for("document.body.innerText.includes('filtered')")
    save("queues", 875)

    show(f"queues/%2F/{TRAINER}", TRAINER)
    for title in ("Consumers", "Bindings"):
        unfold(title)
    save("tasks", 555, "Consumers")

    show(f"exchanges/%2F/{EVENT}", EVENT)
    unfold("Bindings")
    save("event", 700)

    show(f"queues/%2F/{DEAD}", DEAD)
    unfold("Get messages")
    browser.run("""document.querySelector("input[value='Get Message(s)']").click()""")
    browser.wait_for("document.body.innerText.includes('Payload')")
    save("dead", 720, "Get messages")


def main() -> None:
    settings = {"collect_statistics_interval": "1000"}
    with (
        Node(plugins=["rabbitmq_management"], settings=settings) as node,
        tempfile.TemporaryDirectory() as folder,
    ):
        command = f"-m roleml demo --processes --rounds 10000 -q --broker {node.url()}"
        demo = subprocess.Popen([sys.executable, *command.split()], cwd=folder)
        try:
            dead_letter(node.url())
            with Browser(Path(folder, "browser"), (WIDTH, 900)) as browser:
                take_pictures(browser, f"http://127.0.0.1:{node.management_port}")
        finally:
            demo.terminate()
            demo.wait()


if __name__ == "__main__":
    host_camera(sys.argv[1]) if len(sys.argv) > 1 else main()
