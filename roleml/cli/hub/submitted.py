"""`roleml stop`, `fetch`, `deliver`, `devices` and `ui`, and `roleml runs --broker`: the state of a hub."""

from __future__ import annotations

import argparse
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from roleml.cli.command import at_least
from roleml.cli.hub.owner import RECENT_RUNS, add_device, chosen_device, print_lines, stop_here
from roleml.cli.hub.submit import say_result
from roleml.cli.hub.user import add_command, connected, print_listing, say
from roleml.shared.printable import printable
from roleml.shared.units import counted, some_of
from roleml.shared.usage import CommandError

#: The time for connected sites to confirm the end of a run.
CONFIRM_S = 30.0


def register(commands: Any) -> None:
    """Add the commands to the command line."""
    stop = add_command(commands, "stop", "stop a submitted run", run_stop)
    stop.add_argument("numbers", metavar="ID", type=at_least(1), nargs="+", help="the numbers of the runs")
    add_device(stop)
    stop.add_argument("--reason", metavar="TEXT", help="with --device: a message for the submitter")
    add = add_command(commands, "fetch", "download a submitted run", run_fetch, of_run=True).add_argument
    add("-o", "--output", metavar="FOLDER", type=Path, help="default: runs/hub-ID-NAME")
    add_command(commands, "deliver", "make the sites use a finished run's model", run_deliver, of_run=True)
    add = add_command(commands, "devices", "list the sites of a hub", run_devices).add_argument
    add("--attention", action="store_true", help="list only the sites with a problem, such as an old model")
    add("--json", action="store_true", help="print all data as JSON")
    ui = add_command(commands, "ui", "show sites and runs in a browser", run_ui)
    add_device(ui)
    add = ui.add_argument
    add(
        "--host", default="127.0.0.1", help="0.0.0.0 lets a phone connect, without TLS (default: %(default)s)"
    )
    add("--port", type=at_least(0), default=0, help="default: a free one")


def run_stop(arguments: argparse.Namespace) -> int:
    """Stop queued or running runs. Connected sites stop them immediately, others when they return.
    With --device, the owner of a site ends its part in a run, or declines a run that waits for approval.
    """
    from roleml.hub.common.status_text import state_and_refusals

    numbers = sorted(set(arguments.numbers), reverse=True)  # else each stop would start the next run
    record = chosen_device(arguments)
    if record is not None:
        return max(stop_here(record, number, arguments.reason or "") for number in numbers)
    if arguments.reason is not None:
        raise CommandError("--reason is for the owner of a site; add --device, or remove it")
    with connected(arguments) as client:
        stopped = []
        for number in numbers:
            if client.stop_run(number):
                stopped.append(number)
            else:
                print(
                    f"the hub is offline; the broker stores the request, and run {number} stops when it is "
                    "back"
                )
        for number in sorted(stopped):
            view = client.wait(number, lambda view: "stopping" not in view.waiting.values(), CONFIRM_S)
            print(printable(f"run {number} {state_and_refusals(view)[0]}"))
            if view.waiting:
                print(f"it ends on {', '.join(view.waiting)} when they are back")
    return 0


def run_fetch(arguments: argparse.Namespace) -> int:
    """Download a run's settings, metrics, logs, model and files, write its report, and print the result."""
    from roleml.hub.at_user.downloads import fetch, sites_without_output
    from roleml.hub.common.messages import OPEN
    from roleml.runs.run import BEST_SO_FAR, Run

    with connected(arguments) as client:
        view, stored = fetch(client, arguments.number, arguments.output, say=say)
    folder = stored.folder
    if view.state == "finished":
        say_result(stored)
    else:
        has_model = BEST_SO_FAR in Run.read(folder).details
        position = "with a model" if has_model else view.position or "no steps"
        verb = "has not finished" if view.state in OPEN else "did not finish"
        say(f"run {view.number} {verb}: {view.state}, {position}")
        if has_model:
            say_result(stored)
    for each in view.output_warnings if view.state == "finished" else view.warnings:
        say(f"warning: {each}")
    if sites := sites_without_output(view, folder):
        say(f"note: no prints or files came from {some_of(sites)}; a site with rules or approvals keeps them")
    print(folder)
    return 0


def run_deliver(arguments: argparse.Namespace) -> int:
    """Make the sites use the model from a finished run with deliver_as. This releases a model that was held
    back, or rolls back to an earlier one. Only the run's submitter and the hub's admins may do so.
    Each site checks the model against its rules again. Offline sites switch when they return.
    """
    with connected(arguments) as client:
        client.deliver_run(arguments.number)
    print(f"the sites are switching to the model from run {arguments.number}")
    say("'roleml devices --attention' lists the sites that have not switched yet")
    return 0


def run_devices(arguments: argparse.Namespace) -> int:
    """List the sites of a hub, with their labels, versions and current activity. Those that work for
    you also show their data sets, their rules and their remaining privacy budget. For your own runs, or
    for all if you are an admin, each site shows its models, when it last trained, and its last failure.
    """
    from roleml.hub.common.attention import attention_lines, needs_attention
    from roleml.hub.common.status_text import device_table

    with connected(arguments) as client:
        devices = client.overview().all_devices
    if arguments.attention:
        troubled = list(filter(needs_attention, devices))
        print_listing(troubled, attention_lines(devices), as_json=arguments.json)
    else:
        print_listing(devices, device_table(devices, details=True), as_json=arguments.json)
    return 0


def list_runs(arguments: argparse.Namespace) -> int:
    """List the runs or the record of a hub, or delete a run."""
    from roleml.hub.common.messages import OPEN
    from roleml.hub.common.status_text import run_table

    with connected(arguments) as client:
        if arguments.delete is not None:
            client.delete_run(arguments.delete)
            print(f"run {arguments.delete} is deleted from the hub")
            return 0
        if arguments.record:
            return print_lines(*client.get_record(), as_json=arguments.json)
        runs = client.overview().runs
    older = set()
    if not (arguments.all or arguments.json):
        older = set([run.number for run in runs if run.state not in OPEN][:-RECENT_RUNS])
    print_listing(runs, run_table([run for run in runs if run.number not in older]), as_json=arguments.json)
    if older:
        say(f"--all also lists {counted(len(older), 'older run')}, and --record the events of every run")
    return 0


def run_ui(arguments: argparse.Namespace) -> int:
    """Serve the sites of a hub and your runs to a browser, until Ctrl-C. The pages need no internet.
    Anyone who has the printed address can see and stop the same runs as you. With --device, serve the
    audit log of a site, where its owner approves and stops runs.
    """
    from roleml.hub.ui.servers import HubPageServer, OwnerPageServer

    with ExitStack() as stack:
        record = chosen_device(arguments)
        address = (arguments.host, arguments.port)
        site = (
            OwnerPageServer(record, *address)
            if record
            else HubPageServer(stack.enter_context(connected(arguments)), *address)
        )
        stack.enter_context(site)
        try:
            print(site.url, flush=True)
            site.serve_forever()
        except KeyboardInterrupt:
            print("the runs continue; to stop one: roleml stop ID", file=sys.stderr)
            raise
    return 0
