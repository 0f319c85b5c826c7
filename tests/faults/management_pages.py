"""An operator at the management pages, and the small application that she disturbs."""

from __future__ import annotations

import base64
import contextlib
import io
import itertools
import json
import queue
import re
import urllib.request
from urllib.parse import quote

import roleml.essentials as rml
from roleml.cli.main import main
from tests.actors import Actors, Gate, Probe, at, wait_until

WORKER = at("edge/worker")


class Operator:
    """The requests that the pages send for one vhost. Regular expressions choose queues and bindings."""

    def __init__(self, node, vhost):
        self.node = node
        self.vhost = vhost
        self.url = node.url(vhost=vhost)
        self._login = f"{node.admin}:{node.admin}"

    def request(self, method, *path, **body):
        url = f"http://127.0.0.1:{self.node.management_port}/api/" + "/".join(
            quote(each, safe="") for each in path
        )
        login = base64.b64encode(self._login.encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        request = urllib.request.Request(
            url, json.dumps(body).encode() if body else None, headers, method=method
        )
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.loads(response.read() or "null")

    def queue_names(self):
        return [each["name"] for each in self.request("GET", "queues", self.vhost)]

    def _queue(self, pattern):
        (name,) = [each for each in self.queue_names() if re.match(pattern, each)]
        return "queues", self.vhost, name

    def purge(self, pattern):
        self.request("DELETE", *self._queue(pattern), "contents")

    def delete_queue(self, pattern):
        self.request("DELETE", *self._queue(pattern))

    def take_message(self, pattern):
        return self.request(
            "POST", *self._queue(pattern), "get", count=1, ackmode="ack_requeue_false", encoding="base64"
        )

    def delete_exchange(self, name):
        self.request("DELETE", "exchanges", self.vhost, name)

    def unbind(self, pattern):
        """Remove the bindings that match ``SOURCE KEY DESTINATION``."""
        bindings = self.request("GET", "bindings", self.vhost)
        text = "{source} {routing_key} {destination}"
        chosen = [each for each in bindings if re.match(pattern, text.format(**each))]
        assert chosen, bindings
        for each in chosen:
            ends = ("e", each["source"], each["destination_type"][0], each["destination"])
            self.request("DELETE", "bindings", self.vhost, *ends, each["properties_key"])

    def bind(self, exchange):
        """Copy all messages of an exchange to the queue ``all-traffic``."""
        self.request("PUT", "queues", self.vhost, "all-traffic", durable=True)
        self.request("POST", "bindings", self.vhost, "e", exchange, "q", "all-traffic", routing_key="#")

    def set_alternate(self, exchange):
        self.request("PUT", "exchanges", self.vhost, "all-traffic", type="fanout")
        self.bind("all-traffic")
        self.set_policy(exchange, {"alternate-exchange": "all-traffic"})

    def set_policy(self, pattern, definition):
        self.request("PUT", "policies", self.vhost, "house-rules", pattern=pattern, definition=definition)

    def close(self, name):
        def listed():
            connections = self.request("GET", "vhosts", self.vhost, "connections")
            return [
                each["name"] for each in connections if each.get("user_provided_name", "").startswith(name)
            ]

        wait_until(listed)
        (connection,) = listed()
        self.request("DELETE", "connections", connection)

    def ask_doctor(self, subject):
        """Return the texts and remedies of the problems that `roleml doctor` finds with a subject."""
        pages = f"http://{self._login}@127.0.0.1:{self.node.management_port}"
        with contextlib.redirect_stdout(io.StringIO()) as output:
            main(["doctor", "--broker", self.url, "--management", pages, "--json"])
        printed = re.search(r"(?ms)^\[$.*?^\]", output.getvalue())[0]  # actors may log around it
        found = [each for each in json.loads(printed) if each["subject"] == subject]
        return "\n".join(f"{each['text']}; {each['remedy']}" for each in found if each["remedy"])


class Worker(rml.Role):
    news = rml.Event()

    def __init__(self):
        super().__init__()
        self.gate = Gate()
        self.numbers = []

    @rml.Service(expand=True)
    def serve(self, caller, number, waits=False):
        return self._square(number, waits)

    @rml.Task(expand=True, self_contained=True)
    def work(self, caller, number, waits=False, ballast=None):
        return self._square(number, waits)

    def _square(self, number, waits):
        self.numbers.append(number)
        if waits:
            self.gate.pass_through()
        return number * number


class Listener(Probe):
    @rml.EventHandler("worker", "news")
    def hear(self, source, args, payloads):
        self.note(source, args, payloads)


class ChoosyListener(Probe):
    @rml.EventHandler("worker", "news", conditions={"wanted": True})
    def hear(self, source, args, payloads):
        self.note(source, args, payloads)


class Application(Actors):
    """The actor edge works, centre calls it, and centre and monitor subscribe. Each connects by itself."""

    def __init__(self, url_of):
        super().__init__()
        self._url_of = url_of
        self.numbers = itertools.count(100)
        self.caller, self.monitor = Listener(), ChoosyListener()

    def __enter__(self):
        self.start_edge()
        for name, role in (("centre", self.caller), ("monitor", self.monitor)):
            self.start(
                name, {"role": role}, broker=self._url_of(name), relationships={"worker": [str(WORKER)]}
            )
        wait_until(self.works)
        return self

    def __exit__(self, *_):
        self.worker.gate.open()
        self.stop()

    def start_edge(self):
        self.worker = Worker()
        self.edge = self.start("edge", {"worker": self.worker}, broker=self._url_of("edge"))

    def call(self, number, **args):
        return self.caller.call(WORKER, "serve", {"number": number, **args})

    def call_task(self, number, **args):
        return self.caller.call_task(WORKER, "work", {"number": number, **args})

    def works(self):
        """Return true if a service call, a task and an event all get through."""
        first, second = next(self.numbers), next(self.numbers)
        self.worker.news.emit({"wanted": True, "number": first})
        try:
            assert (self.call(first), self.call_task(second).result()) == (first**2, second**2)
            for listener in (self.caller, self.monitor):
                while listener.seen.get(timeout=1)[1]["number"] != first:
                    pass
        except rml.HandlerError, queue.Empty:
            return False
        return True
