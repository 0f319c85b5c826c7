"""Roles with failures that no caller gets, and with some that only look like these."""

from __future__ import annotations

import asyncio
import threading

import roleml.essentials as rml


class Bank(rml.Role):
    """Emits three balances, of which the last one is wrong."""

    booked = rml.Event()

    @rml.Task(expand=True)
    def book(self, caller=None):
        for balance in (2, 1, -1):
            self.booked.emit({"balance": balance})


class RunningBank(Bank, rml.Runnable):
    def run(self):
        self.book(None)


class Auditor(rml.Role):
    @rml.EventHandler("bank", "booked", expand=True)
    def check(self, bank, balance):
        assert balance >= 0, "the account is overdrawn"


class ConfirmingAuditor(Auditor):
    def __init__(self):
        self.has_last_balance = threading.Event()

    def check(self, bank, balance):
        if balance < 0:
            self.has_last_balance.set()
        super().check(bank, balance)

    @rml.Service(expand=True)
    def confirm(self, caller):
        self.has_last_balance.wait()


class PatientBank(RunningBank):
    """Ends the run only when its events have reached the auditors, which may be in other processes."""

    def run(self):
        super().run()
        for auditor in ("first", "second"):
            self.call(auditor, "confirm")


class Greeter(rml.Role, rml.Runnable):
    def __init__(self):
        self.began = threading.Event()

    def run(self):
        self.began.wait()

    @rml.MemberHandler("worker")
    def greet(self, member, change):
        if change == "joined":
            self.began.set()
            raise asyncio.CancelledError


class Worker(rml.Role):
    @rml.Task(expand=True)
    def work(self, caller, seconds):
        threading.Event().wait(seconds)
        rml.check_cancelled()
        raise ValueError("no work today")

    @rml.Service(expand=True)
    def ping(self, caller):
        self.logger.warning("pinged")

    @rml.Task(expand=True)
    def relay(self, caller, seconds):
        threading.Event().wait(seconds)
        self.call("next", "forward")

    @rml.Service(expand=True)
    def forward(self, caller):
        self.call("last", "ping")


class Boss(rml.Role, rml.Runnable):
    """Runs the method with the name `plan`. Its pauses are meant for the virtual clock."""

    def __init__(self, plan):
        self.plan = plan
        self.pause = threading.Event().wait

    def run(self):
        getattr(self, self.plan)()

    def start(self, seconds=1):
        return self.call_task("worker", "work", {"seconds": seconds})

    def drop(self):
        self.start()
        self.pause(2)

    def keep(self):
        self.task = self.start()
        self.pause(2)

    def leave(self):
        self.start()

    def give_up(self):
        self.task = self.start()
        try:
            self.task.result(timeout=0.5)
        except rml.TaskResultTimeoutError:
            self.pause(2)

    def misspell(self):
        self.call_task("worker", "wrok", wait=False)
        self.pause(2)

    def call_back(self):
        self.start().add_done_callback(lambda task: task.result())
        self.pause(2)

    def read(self):
        self.start().exception()

    def cancel(self):
        self.start().cancel()
        self.pause(2)

    def cancel_late(self):
        task = self.start()
        self.pause(2)
        task.cancel()

    def cancel_unreachable(self):
        task = self.call_task(rml.RoleInstanceID("nobody", "main"), "work", wait=False)
        self.pause(2)
        task.cancel()

    def relay(self):
        self.call_task("worker", "relay", {"seconds": 2})
        self.pause(3)

    def relay_and_leave(self):
        self.call_task("worker", "relay", {"seconds": 2})

    def ping(self):
        self.call("worker", "ping")

    def poll(self):
        raise asyncio.CancelledError

    def ask_for_workers(self):
        for _ in range(3):
            self.ctx.members("workers")
