"""Small applications for the virtual clock. Each `Script` runs the method that its option names."""

from __future__ import annotations

import asyncio
import ctypes
import multiprocessing
import os
import queue
import random
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from multiprocessing.pool import ThreadPool

import roleml.essentials as rml
from roleml.core.actor import rng_state
from roleml.core.role.exceptions import RoleInteractionError
from roleml.library.recorder.record import SURVEY_S

DAY_S = 86_400


class Store(rml.Role):
    metrics = rml.Metrics()

    def __init__(self):
        super().__init__()
        self.value, self.lock, self.callers = 0, threading.Lock(), []

    @rml.Service(expand=True)
    def get(self, _):
        return self.value

    @rml.Service(expand=True)
    def put(self, _, value):
        self.value = value

    @rml.Task(expand=True)
    def work(self, _, data=b""):
        return len(data)

    @rml.Task(expand=True, concurrency=2)
    def work_in_pairs(self, _):
        time.sleep(100)

    @rml.Service(expand=True)
    def note(self, caller):
        self.callers.append(caller.actor_name)
        self.metrics.log(len(self.callers), who=caller.actor_name, id=uuid.uuid4().hex, draw=random.random())

    @rml.Service(expand=True)
    def call_back(self, caller):
        return self.call(caller, "peek")


class Script(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, does):
        super().__init__()
        self.does, self.lock = does, threading.Lock()

    def run(self):
        getattr(self, f"_{self.does}")()

    @rml.Service(expand=True)
    def peek(self, _):
        with self.lock:  # the line of the second wait
            return 1

    def _tell(self, **values):
        self.metrics.log(1, now=time.monotonic(), **values)

    def _waits(self):
        condition, times = threading.Condition(), []
        self.lock.acquire()
        waits = [
            lambda: time.sleep(DAY_S),
            lambda: threading.Event().wait(DAY_S),
            lambda: self.lock.acquire(timeout=DAY_S),
            lambda: threading.Semaphore(0).acquire(timeout=DAY_S),
            lambda: condition.wait_for(lambda: False, DAY_S),
            lambda: ThreadPoolExecutor(3).submit(time.sleep, DAY_S).result(),
        ]
        with condition:
            for wait in waits:
                wait()
                times.append(time.monotonic())
        try:
            queue.Queue().get(timeout=DAY_S)
        except queue.Empty:
            self._tell(times=times, date=time.strftime("%F %R", time.gmtime(time.time())))

    def _transfers(self):
        for _ in range(3):
            self.call_task("store", "work", payloads={"data": bytes(1_000_000)}).result()
            self._tell()

    def _queues_tasks(self):
        tasks = [self.call_task("store", "work-in-pairs") for _ in range(5)]
        self._tell()
        for task in tasks:
            task.result()
            self._tell()

    def _polls_the_store(self):
        while time.monotonic() < 100:
            time.sleep(10)
            try:
                self.call("store", "put", {"value": (value := self.call("store", "get")) + 1})
                self._tell(value=value)
            except RoleInteractionError:
                self._tell(value=-1)

    def _idles(self):
        import gevent

        loop = gevent.get_hub().loop
        time.sleep(60)
        before = loop.turns
        time.sleep(DAY_S)
        self._tell(turns=loop.turns - before)

    def _hears_heartbeats(self):
        beats = []
        time.sleep(1000)
        self.subscribe(rml.RoleInstanceID("store", "actor"), "heartbeat", lambda *_: beats.append(1))
        time.sleep(210)
        self._tell(beats=len(beats))

    def _notes(self):
        for _ in ("a", "b", "c"):
            self.call("store", "note")

    def _draws_between_waits(self):
        with rng_state.seeded(self.id.actor_name):
            draws = [(time.sleep(7), random.random())[1] for _ in range(3)]
        self._tell(draws=draws)

    def _draws_secrets(self):
        self._tell(secret=f"{os.urandom(8).hex()} {random.SystemRandom().random()}")

    def _draws_secrets_after_computing(self):
        began = datetime.now(UTC)
        while datetime.now(UTC) - began < timedelta(seconds=1.1 * SURVEY_S):
            pass
        time.sleep(1)
        self._draws_secrets()

    def _uses_a_pool_of_threads(self):
        with ThreadPool(2) as pool:
            pool.map(time.sleep, [DAY_S, 2 * DAY_S])
        pool.join()
        reader, writer = multiprocessing.Pipe(duplex=False)
        threading.Timer(2 * DAY_S, writer.send, ["news"]).start()
        self._tell(polls=[reader.poll(), reader.poll(DAY_S), reader.poll(5 * DAY_S)])

    def _checks_the_type_of_a_lock(self):
        self._tell(is_lock=isinstance(self.lock, threading.Lock))

    def _polls_during_a_long_sleep(self):
        sleeping = ThreadPoolExecutor(1).submit(time.sleep, 1.05 * 200_000)
        while not sleeping.done():
            time.sleep(1)

    def _spins_later(self):
        time.sleep(1)
        self._shows_its_pid()

    def _measures_a_rate(self):
        clocks = (time.time, time.perf_counter, time.process_time)
        self._tell(rates=[1 / -(clock() - clock()) for clock in clocks])

    def _holds_a_lock_during_a_call(self):
        with self.lock:
            self.call("store", "call-back")  # the line of the first wait

    def _polls_for_ever(self):
        while True:
            time.sleep(1)  # the line of the poll

    def _spins_on_the_clock(self):
        end = time.time() + 1000
        while time.time() < end:  # the line of the loop
            pass

    def _spins(self):
        while self.does:  # the line of the loop
            pass

    def _calls_for_a_second(self):
        while time.monotonic() < 0.1:
            self.call("store", "get")

    def _opens_a_socket(self):
        socket.socket().close()

    def _runs_a_program(self):
        subprocess.run([sys.executable, "-c", ""], check=True)

    def _starts_a_process(self):
        multiprocessing.get_context("spawn").Process(target=print).start()

    def _uses_asyncio(self):
        asyncio.new_event_loop()

    def _breaks(self):
        answer = 6 * 7
        breakpoint()
        self._tell(answer=answer)

    def _exits(self):
        os._exit(3)

    def _calls_on_after_a_signal(self):
        os.kill(os.getpid(), signal.SIGTERM)
        for _ in range(1000):
            self.call("store", "get")
        print("all calls are done")  # noqa: T201

    def _shows_its_pid(self):
        print(os.getpid(), flush=True)  # noqa: T201
        self._spins()

    def _blocks(self):
        os.read(os.pipe()[0], 1)

    def _blocks_in_compiled_code(self):
        mutex = ctypes.create_string_buffer(128)
        for _ in range(2):
            ctypes.CDLL(None).pthread_mutex_lock(mutex)

    def _blocks_after_sigterm(self):
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # as if compiled code never returned to Python
        os.kill(os.getpid(), signal.SIGTERM)
        self._blocks_in_compiled_code()

    def _waits_in_backward(self):
        import torch

        weight = torch.ones(1, requires_grad=True)
        weight.register_hook(lambda _: time.sleep(1))
        weight.sum().backward()

    def _waits_in_autocast(self):
        import torch

        def outputs_after_steps(seconds):
            weight = torch.zeros(1, 1, requires_grad=True)
            outputs = []
            for _ in range(3):
                with torch.autocast("cpu"):
                    outputs.append(torch.mm(torch.ones(1, 1), weight).item())
                    time.sleep(seconds)
                weight.data += 1
            return outputs

        self._tell(outputs=list(ThreadPoolExecutor(2).map(outputs_after_steps, (2, 3))))

    def _waits_without_gradients(self):
        import torch

        def modes():
            return [
                torch.is_grad_enabled(),
                torch.is_inference_mode_enabled(),
                torch.is_autocast_enabled("cpu"),
            ]

        def wait_in(mode, seconds):
            with mode():
                time.sleep(seconds)
                inside = modes()
            return inside, modes()

        kinds = (torch.no_grad, torch.inference_mode, lambda: torch.autocast("cpu"), torch.enable_grad)
        self._tell(modes=list(ThreadPoolExecutor(4).map(wait_in, kinds, (2, 4, 3, 1))))
