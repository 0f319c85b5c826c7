"""Module paths of earlier versions that programs, configurations and pickles still name.

There are three tables instead of files:

- ``MOVED`` has a row for each folder that moved, and for each file that left its folder. An old path gives
  the same module object as the current one.
- ``RENAMED`` has a row for each class, function or constant that left its module or has another name.
- ``COMPONENTS`` defines the engine classes of RoleML 0.3 that a configuration may name. The broker has
  replaced them: a component can still be imported and configured, but only logs a warning, once.

:func:`install` makes the tables importable, through one import hook that it adds at ``import roleml``. Type
checkers do not run the hook, so ``hatch_build.py`` adds stubs for the old paths to the wheel. It runs this
file without the rest of RoleML, so import only the standard library here.

An editable installation gets a new stub when you reinstall it.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType
from typing import Any, ClassVar, Literal

#: old path of a module or a package -> its current path
MOVED: dict[str, str] = {
    "roleml.actor.group.base": "roleml.core.actor.group.base",
    "roleml.actor.group.helpers": "roleml.core.actor.group.helpers",
    "roleml.actor.group.impl.null": "roleml.core.actor.group.impl.null",
    "roleml.actor.group.impl.sequential": "roleml.core.actor.group.impl.sequential",
    "roleml.actor.group.impl.threaded": "roleml.core.actor.group.impl.threaded",
    "roleml.actor.group.makers": "roleml.core.actor.group.makers",
    "roleml.checks": "roleml.experiments.checks",
    "roleml.checks.fitting": "roleml.experiments.checks.consistency",
    "roleml.cli.backlog": "roleml.monitoring.backlog",
    "roleml.cli.broker.container": "roleml.messaging.rabbitmq.private.container",
    "roleml.cli.broker.node": "roleml.messaging.rabbitmq.private.node",
    "roleml.cli.broker.passwords": "roleml.messaging.rabbitmq.admin.passwords",
    "roleml.cli.broker.private": "roleml.messaging.rabbitmq.private.broker",
    "roleml.cli.broker.server": "roleml.messaging.rabbitmq.private.server",
    "roleml.cli.check.actors": "roleml.experiments.checks.actors",
    "roleml.cli.check.contradictions": "roleml.experiments.checks.contradictions",
    "roleml.cli.check.federated": "roleml.experiments.checks.federated",
    "roleml.cli.check.files": "roleml.experiments.checks.files",
    "roleml.cli.check.findings": "roleml.experiments.checks.findings",
    "roleml.cli.check.fitting": "roleml.experiments.checks.consistency",
    "roleml.cli.check.models": "roleml.experiments.checks.models",
    "roleml.cli.check.peers": "roleml.experiments.checks.peers",
    "roleml.cli.check.runs": "roleml.experiments.checks.runs",
    "roleml.cli.compare.comparison": "roleml.runs.compare.comparison",
    "roleml.cli.compare.differences": "roleml.runs.compare.differences",
    "roleml.cli.compare.plot": "roleml.runs.compare.plot",
    "roleml.cli.compare.runs": "roleml.runs.compare.recorded_run",
    "roleml.cli.compare.table": "roleml.runs.compare.table",
    "roleml.cli.console": "roleml.hosting.console",
    "roleml.cli.demo.roles": "roleml.cli.demo.compat",
    "roleml.cli.doctor.overview": "roleml.monitoring.diagnosis",
    "roleml.cli.foreground": "roleml.hosting.foreground",
    "roleml.cli.graph.channels": "roleml.experiments.checks.calls",
    "roleml.cli.graph.topology": "roleml.experiments.checks.topology",
    "roleml.cli.hub.study": "roleml.hub.at_user.submitting",
    "roleml.cli.hub.systemd": "roleml.cli.systemd",
    "roleml.cli.output": "roleml.shared.output",
    "roleml.cli.plot_style": "roleml.runs.plot_style",
    "roleml.cli.processes": "roleml.hosting.processes",
    "roleml.cli.remote.observer": "roleml.cli.observer",
    "roleml.cli.report.charts": "roleml.runs.report.charts",
    "roleml.cli.report.data": "roleml.runs.reading.reader",
    "roleml.cli.report.live": "roleml.runs.report.live",
    "roleml.cli.report.page": "roleml.runs.report.page",
    "roleml.cli.restarts": "roleml.hosting.restarts",
    "roleml.cli.session": "roleml.hosting.session",
    "roleml.cli.simulate_processes": "roleml.simulation.process_per_actor",
    "roleml.cli.status.survey": "roleml.monitoring.survey",
    "roleml.cli.sweep.plan": "roleml.simulation.sweep.plan",
    "roleml.cli.sweep.pool": "roleml.simulation.sweep.pool",
    "roleml.core.actor.base": "roleml.core.actor.actor",
    "roleml.core.actor.default": "roleml.core.builders.actor",
    "roleml.core.actor.default.bootstrap": "roleml.core.builders.actor",
    "roleml.core.actor.default.managers.element": "roleml.core.actor.elements",
    "roleml.core.actor.default.managers.event": "roleml.core.actor.event_subscribers",
    "roleml.core.actor.default.managers.task": "roleml.core.actor.promise",
    "roleml.core.actor.default.native": "roleml.core.actor.native",
    "roleml.core.actor.events": "roleml.core.actor.event_subscribers",
    "roleml.core.actor.manager.helpers": "roleml.core.actor.conditions",
    "roleml.core.builders.schema": "roleml.core.builders.value_types",
    "roleml.core.builders.spec": "roleml.core.builders.keys",
    "roleml.core.messaging.exceptions": "roleml.messaging.exceptions",
    "roleml.core.messaging.types": "roleml.core.role.types",
    "roleml.experiments.short_form.architecture": "roleml.experiments.short_form.choices.architecture",
    "roleml.experiments.short_form.batch_fields": "roleml.experiments.short_form.looking.batch_fields",
    "roleml.experiments.short_form.batch_format": "roleml.experiments.short_form.looking.batch_format",
    "roleml.experiments.short_form.changes": "roleml.experiments.short_form.compiling.changes",
    "roleml.experiments.short_form.compiler": "roleml.experiments.short_form.compiling.compiler",
    "roleml.experiments.short_form.data_facts": "roleml.experiments.short_form.compiling.data_facts",
    "roleml.experiments.short_form.decisions": "roleml.experiments.short_form.compiling.decisions",
    "roleml.experiments.short_form.description": "roleml.experiments.short_form.compiling.description",
    "roleml.experiments.short_form.devices": "roleml.experiments.short_form.choices.devices",
    "roleml.experiments.short_form.evaluation": "roleml.experiments.short_form.compiling.evaluation",
    "roleml.experiments.short_form.label_options": "roleml.experiments.short_form.looking.label_options",
    "roleml.experiments.short_form.look": "roleml.experiments.short_form.looking.look",
    "roleml.experiments.short_form.methods": "roleml.experiments.short_form.choices.methods",
    "roleml.experiments.short_form.models": "roleml.experiments.short_form.looking.models",
    "roleml.experiments.short_form.options": "roleml.experiments.short_form.choices.options",
    "roleml.experiments.short_form.plan": "roleml.experiments.short_form.looking.plan",
    "roleml.experiments.short_form.plan_options": "roleml.experiments.short_form.choices.plan_options",
    "roleml.experiments.short_form.recorded_options": (
        "roleml.experiments.short_form.earlier.recorded_options"
    ),
    "roleml.experiments.short_form.sample_format": "roleml.experiments.short_form.earlier.sample_format",
    "roleml.experiments.short_form.schedules": "roleml.experiments.short_form.choices.schedules",
    "roleml.experiments.short_form.schema_matching": "roleml.experiments.short_form.earlier.schema_matching",
    "roleml.experiments.short_form.stack": "roleml.experiments.short_form.looking.stack",
    "roleml.experiments.short_form.start_from": "roleml.experiments.short_form.earlier.start_from",
    "roleml.experiments.short_form.stored_model": "roleml.experiments.short_form.earlier.stored_model",
    "roleml.experiments.short_form.testing": "roleml.experiments.short_form.compiling.testing",
    "roleml.experiments.short_form.trees_and_statistics": (
        "roleml.experiments.short_form.compiling.trees_and_statistics"
    ),
    "roleml.federated.tables": "roleml.federated.trees_and_statistics",
    "roleml.hub.activity": "roleml.hub.execution.activity",
    "roleml.hub.budget": "roleml.hub.site_rules.budget",
    "roleml.hub.censor": "roleml.hub.site_rules.censor",
    "roleml.hub.checksums": "roleml.hub.common.checksums",
    "roleml.hub.client": "roleml.hub.at_user.client",
    "roleml.hub.copies": "roleml.hub.at_user.downloads",
    "roleml.hub.device": "roleml.hub.at_site.device",
    "roleml.hub.enforcement": "roleml.hub.site_rules.enforcement",
    "roleml.hub.formats": "roleml.hub.common.formats",
    "roleml.hub.invitations": "roleml.hub.at_hub.invitations",
    "roleml.hub.journal": "roleml.hub.execution.journal",
    "roleml.hub.keys": "roleml.hub.site_rules.keyring",
    "roleml.hub.layout": "roleml.hub.site_rules.placement",
    "roleml.hub.login": "roleml.hub.common.login",
    "roleml.hub.messages": "roleml.hub.common.messages",
    "roleml.hub.network": "roleml.hub.execution.network",
    "roleml.hub.packing": "roleml.hub.at_user.packing",
    "roleml.hub.pages": "roleml.hub.ui.hub_pages",
    "roleml.hub.parts": "roleml.hub.execution.supervisor",
    "roleml.hub.policy": "roleml.hub.site_rules.policy",
    "roleml.hub.process": "roleml.hub.execution.process",
    "roleml.hub.record": "roleml.hub.common.record",
    "roleml.hub.record_views": "roleml.hub.ui.owner_pages",
    "roleml.hub.role": "roleml.hub.at_hub.role",
    "roleml.hub.rules": "roleml.hub.site_rules.rules",
    "roleml.hub.schedule": "roleml.hub.at_hub.schedule",
    "roleml.hub.schema": "roleml.hub.at_user.schema_study",
    "roleml.hub.server": "roleml.hub.execution.server",
    "roleml.hub.settings": "roleml.hub.site_rules.settings",
    "roleml.hub.short_form": "roleml.hub.at_user.short_form",
    "roleml.hub.signatures": "roleml.hub.common.signatures",
    "roleml.hub.site": "roleml.hub.ui.servers",
    "roleml.hub.site_record": "roleml.hub.site_rules.site_record",
    "roleml.hub.standing": "roleml.hub.at_site.program",
    "roleml.hub.store": "roleml.hub.at_hub.store",
    "roleml.hub.submission": "roleml.hub.common.submission",
    "roleml.hub.supervisor": "roleml.hub.execution.supervisor",
    "roleml.hub.texts": "roleml.hub.common.status_text",
    "roleml.hub.use": "roleml.hub.site_rules.proposal",
    "roleml.hub.views": "roleml.hub.at_hub.views",
    "roleml.library.data.bases": "roleml.library.data.generic.bases",
    "roleml.library.data.batches": "roleml.library.data.batching.array_views",
    "roleml.library.data.broken_files": "roleml.library.data.in_python.broken_files",
    "roleml.library.data.cache": "roleml.library.data.common.cache",
    "roleml.library.data.cifar_10": "roleml.library.data.builtin.cifar_10",
    "roleml.library.data.cifar_10.util": "roleml.library.data.builtin.cifar_10.files",
    "roleml.library.data.copies": "roleml.library.data.splits.sample_hashes",
    "roleml.library.data.counting": "roleml.library.data.generic.counting",
    "roleml.library.data.data_modules": "roleml.library.data.in_python.data_modules",
    "roleml.library.data.dataset_items": "roleml.library.data.in_python.dataset_items",
    "roleml.library.data.datasets": "roleml.library.data.in_python.datasets",
    "roleml.library.data.decisions": "roleml.library.data.common.decisions",
    "roleml.library.data.decoding": "roleml.library.data.image_files.image_decoding",
    "roleml.library.data.digits": "roleml.library.data.builtin.digits",
    "roleml.library.data.divisions": "roleml.library.data.splits.divisions",
    "roleml.library.data.folder_layout": "roleml.library.data.common.folder_layout",
    "roleml.library.data.folders": "roleml.library.data.image_files.image_folders",
    "roleml.library.data.guard": "roleml.library.data.splits.site_rules",
    "roleml.library.data.held_out_clients": "roleml.library.data.common.held_out_clients",
    "roleml.library.data.holdout": "roleml.library.data.splits.holdout",
    "roleml.library.data.image_decoding": "roleml.library.data.image_files.image_decoding",
    "roleml.library.data.image_folders": "roleml.library.data.image_files.image_folders",
    "roleml.library.data.items": "roleml.library.data.in_python.dataset_items",
    "roleml.library.data.keras_data": "roleml.library.data.in_python.keras_data",
    "roleml.library.data.layout": "roleml.library.data.common.folder_layout",
    "roleml.library.data.leaf": "roleml.library.data.in_python.leaf",
    "roleml.library.data.loading": "roleml.library.data.batching.batches",
    "roleml.library.data.mask_augmentation": "roleml.library.data.common.mask_augmentation",
    "roleml.library.data.masks": "roleml.library.data.common.mask_augmentation",
    "roleml.library.data.mnist": "roleml.library.data.builtin.mnist",
    "roleml.library.data.object_reader": "roleml.library.data.in_python.object_reader",
    "roleml.library.data.objects": "roleml.library.data.in_python.object_reader",
    "roleml.library.data.opening": "roleml.library.data.reader_choice",
    "roleml.library.data.options": "roleml.library.data.common.options",
    "roleml.library.data.partition": "roleml.library.data.splits.partition",
    "roleml.library.data.parts": "roleml.library.data.splits.parts",
    "roleml.library.data.pixels": "roleml.library.data.image_files.pixels",
    "roleml.library.data.progress": "roleml.library.data.common.progress",
    "roleml.library.data.reading": "roleml.library.data.common.reading",
    "roleml.library.data.sample_hashes": "roleml.library.data.splits.sample_hashes",
    "roleml.library.data.samplers": "roleml.library.data.generic.samplers",
    "roleml.library.data.scans": "roleml.library.data.in_python.scans",
    "roleml.library.data.schema": "roleml.library.data.common.schema",
    "roleml.library.data.shown_warnings": "roleml.library.data.common.shown_warnings",
    "roleml.library.data.site_rules": "roleml.library.data.splits.site_rules",
    "roleml.library.data.sources": "roleml.library.data.common.reader_tools",
    "roleml.library.data.stream_batches": "roleml.library.data.batching.stream_batches",
    "roleml.library.data.streams": "roleml.library.data.in_python.streams",
    "roleml.library.data.strings": "roleml.library.data.common.strings",
    "roleml.library.data.tables.blocks": "roleml.library.data.tables.csv_blocks",
    "roleml.library.data.tables.keys": "roleml.library.data.tables.group_columns",
    "roleml.library.data.tables.permitted": "roleml.library.data.tables.permitted_columns",
    "roleml.library.data.tables.records": "roleml.library.data.tables.json_rows",
    "roleml.library.data.tables.source": "roleml.library.data.tables.reader",
    "roleml.library.data.tables.spellings": "roleml.library.data.tables.renaming",
    "roleml.library.data.target_counts": "roleml.library.data.common.target_counts",
    "roleml.library.data.targets": "roleml.library.data.splits.targets",
    "roleml.library.data.templates": "roleml.library.data.generic.templates",
    "roleml.library.data.told": "roleml.library.data.common.shown_warnings",
    "roleml.library.data.views": "roleml.library.data.generic.views",
    "roleml.library.data.workers": "roleml.library.data.common.workers",
    "roleml.library.federated.algorithm": "roleml.library.algorithms",
    "roleml.library.federated.answers": "roleml.library.rounds.clients.answers",
    "roleml.library.federated.clients": "roleml.library.rounds.clients.presence",
    "roleml.library.federated.deadline": "roleml.library.rounds.clients.deadline",
    "roleml.library.federated.evaluation": "roleml.library.rounds.metrics",
    "roleml.library.federated.measuring": "roleml.library.rounds.results.evaluation",
    "roleml.library.federated.merging": "roleml.library.federated.compat",
    "roleml.library.federated.neighbours": "roleml.library.federated.compat",
    "roleml.library.federated.round": "roleml.library.rounds.round",
    "roleml.library.federated.schedules": "roleml.library.rounds.schedules",
    "roleml.library.federated.scores": "roleml.library.scoring.tally",
    "roleml.library.federated.stopping": "roleml.library.rounds.results.stopping",
    "roleml.library.federated.summed": "roleml.library.federated.compat",
    "roleml.library.federated.sums": "roleml.library.rounds.sums.secure_sums",
    "roleml.library.frameworks.estimators": "roleml.library.frameworks.scikit_learn.framework",
    "roleml.library.frameworks.keras_models": "roleml.library.frameworks.keras.framework",
    "roleml.library.frameworks.lightning_modules": "roleml.library.frameworks.lightning.framework",
    "roleml.library.frameworks.linear_models": "roleml.library.frameworks.scikit_learn.linear_models",
    "roleml.library.frameworks.pretrained": "roleml.library.frameworks.hugging_face.framework",
    "roleml.library.models.absorbed_scale": "roleml.library.frameworks.absorbed_scale",
    "roleml.library.models.consensus": "roleml.library.frameworks.scikit_learn.consensus",
    "roleml.library.models.estimator_options": "roleml.library.frameworks.scikit_learn.options",
    "roleml.library.models.estimators": "roleml.library.frameworks.scikit_learn.model",
    "roleml.library.models.frameworks": "roleml.library.models.recognition",
    "roleml.library.models.hints": "roleml.library.models.name_advice",
    "roleml.library.models.keras": "roleml.library.frameworks.keras.model",
    "roleml.library.models.keras_copies": "roleml.library.frameworks.keras.copies",
    "roleml.library.models.keras_devices": "roleml.library.frameworks.keras.devices",
    "roleml.library.models.keras_outputs": "roleml.library.frameworks.keras.outputs",
    "roleml.library.models.lightning": "roleml.library.frameworks.lightning.model",
    "roleml.library.models.lightning_hooks": "roleml.library.frameworks.lightning.hooks",
    "roleml.library.models.mistakes": "roleml.library.models.data_errors",
    "roleml.library.models.pipelines": "roleml.library.frameworks.scikit_learn.pipelines",
    "roleml.library.models.torch.adapters": "roleml.library.frameworks.hugging_face.adapters",
    "roleml.library.models.torch.batching": "roleml.library.models.torch.compat",
    "roleml.library.models.torch.kinds": "roleml.library.models.torch.entry_kinds",
    "roleml.library.models.torch.lightning_fit": "roleml.library.frameworks.lightning.fit",
    "roleml.library.models.torch.lightning_trainer": "roleml.library.frameworks.lightning.trainer",
    "roleml.library.models.torch.parts": "roleml.library.models.torch.attributes",
    "roleml.library.models.torch.pretrained": "roleml.library.frameworks.hugging_face.model",
    "roleml.library.models.torch.stack_check": "roleml.library.models.torch.stacks.check",
    "roleml.library.models.torch.stacked_embeddings": "roleml.library.models.torch.stacks.embeddings",
    "roleml.library.models.torch.stacked_losses": "roleml.library.models.torch.stacks.losses",
    "roleml.library.models.torch.stacked_steps": "roleml.library.models.torch.stacks.steps",
    "roleml.library.models.torch.stacking": "roleml.library.models.torch.stacks.stacking",
    "roleml.library.models.torch.stepping": "roleml.library.models.torch.fast_step",
    "roleml.library.models.torch.tokens": "roleml.library.frameworks.hugging_face.tokens",
    "roleml.library.roles.conductor": "roleml.library.conductor",
    "roleml.library.roles.federated": "roleml.library.federated",
    "roleml.library.roles.federated.parameters": "roleml.library.models.parameters",
    "roleml.library.roles.initiator": "roleml.library.initiator",
    "roleml.library.roles.peers": "roleml.library.peers",
    "roleml.library.roles.recorder": "roleml.library.recorder",
    "roleml.library.roles.trainer": "roleml.library.trainers",
    "roleml.library.rounds.compat": "roleml.library.rounds.sums.partial_sum",
    "roleml.library.rounds.current_client": "roleml.library.trainers.current_client",
    "roleml.library.rounds.local_training": "roleml.library.trainers.local_training",
    "roleml.library.rounds.memory": "roleml.library.trainers.memory",
    "roleml.library.rounds.planner": "roleml.library.trainers.planner",
    "roleml.library.rounds.scores": "roleml.library.scoring.tally",
    "roleml.library.rounds.seeding": "roleml.library.trainers.seeding",
    "roleml.library.rounds.uncertainty": "roleml.library.scoring.uncertainty",
    "roleml.library.scripts": "roleml.library.script_clients",
    "roleml.library.short_form": "roleml.experiments.short_form",
    "roleml.library.short_form.fingerprint": "roleml.library.prediction.fingerprint",
    "roleml.library.short_form.predictor": "roleml.library.prediction.predictor",
    "roleml.library.short_form.saved": "roleml.library.prediction.saved",
    "roleml.library.short_form.tables": "roleml.experiments.short_form.compiling.trees_and_statistics",
    "roleml.library.tables": "roleml.library.analytics",
    "roleml.library.testing": "roleml.library.external_validation",
    "roleml.library.testing.sums": "roleml.library.scoring.sums",
    "roleml.library.workload.datasets": "roleml.library.data",
    "roleml.library.workload.datasets.base": "roleml.library.data.generic.bases",
    "roleml.library.workload.datasets.zoo.image": "roleml.library.data",
    "roleml.library.workload.datasets.zoo.image.folder": "roleml.library.data.images",
    "roleml.library.workload.models": "roleml.library.models",
    "roleml.library.workload.models.protocols": "roleml.library.models.bases",
    "roleml.library.workload.models.templates.sklearn": "roleml.library.models.sklearn",
    "roleml.library.workload.models.templates.torch": "roleml.library.models.torch",
    "roleml.library.workload.models.templates.torch.helpers": "roleml.library.models.torch",
    "roleml.library.workload.models.zoo.torch.cnn": "roleml.library.models.zoo",
    "roleml.library.workload.util.collections.merger": "roleml.library.mergers",
    "roleml.library.workload.util.consensus": "roleml.library.peers.consensus",
    "roleml.messaging.rabbitmq.duplicates": "roleml.messaging.rabbitmq.redeliveries",
    "roleml.messaging.rabbitmq.subscriptions": "roleml.messaging.rabbitmq.bindings",
    "roleml.runs.backlog": "roleml.monitoring.backlog",
    "roleml.runs.clock": "roleml.runs.log_times",
    "roleml.runs.code": "roleml.runs.user_code",
    "roleml.runs.compare.runs": "roleml.runs.compare.recorded_run",
    "roleml.runs.contributions": "roleml.runs.reading.contributions",
    "roleml.runs.diagnosis": "roleml.monitoring.diagnosis",
    "roleml.runs.earlier": "roleml.runs.earlier_files",
    "roleml.runs.inputs": "roleml.runs.input_files",
    "roleml.runs.order": "roleml.runs.natural_order",
    "roleml.runs.problems": "roleml.monitoring.problems",
    "roleml.runs.report.curves": "roleml.runs.reading.curves",
    "roleml.runs.report.data": "roleml.runs.reading.reader",
    "roleml.runs.report.digest": "roleml.runs.reading.digest",
    "roleml.runs.survey": "roleml.monitoring.survey",
    "roleml.runs.values": "roleml.runs.json_values",
    "roleml.shared.yml": "roleml.shared.yaml_files",
    "roleml.simulation.apart": "roleml.simulation.process_per_actor",
    "roleml.simulation.availability": "roleml.simulation.simulated_devices.availability",
    "roleml.simulation.configs": "roleml.experiments.configs",
    "roleml.simulation.datasets": "roleml.experiments.datasets",
    "roleml.simulation.devices": "roleml.simulation.simulated_devices.device",
    "roleml.simulation.dormant": "roleml.simulation.actors.dormant",
    "roleml.simulation.execution": "roleml.simulation.main_process.execution",
    "roleml.simulation.experiment": "roleml.experiments.experiment",
    "roleml.simulation.feed": "roleml.simulation.actors.feed",
    "roleml.simulation.host": "roleml.simulation.actors.host",
    "roleml.simulation.hosts": "roleml.simulation.main_process.all_hosts",
    "roleml.simulation.idle": "roleml.simulation.actors.idle_models",
    "roleml.simulation.keys": "roleml.experiments.keys",
    "roleml.simulation.launching": "roleml.simulation.command_line",
    "roleml.simulation.network": "roleml.simulation.simulated_devices.network",
    "roleml.simulation.notebook": "roleml.experiments.notebook",
    "roleml.simulation.outcome": "roleml.experiments.outcome",
    "roleml.simulation.pacing": "roleml.simulation.simulated_devices.pacing",
    "roleml.simulation.pickles": "roleml.simulation.actors.pickle_warnings",
    "roleml.simulation.predictors": "roleml.experiments.saved_model",
    "roleml.simulation.processes": "roleml.simulation.actors.restartable",
    "roleml.simulation.ranges": "roleml.experiments.ranges",
    "roleml.simulation.recorded_runs": "roleml.experiments.lifecycle",
    "roleml.simulation.remote": "roleml.simulation.worker_processes.remote",
    "roleml.simulation.rescue": "roleml.simulation.worker_processes.rescue",
    "roleml.simulation.session": "roleml.simulation.entry_point",
    "roleml.simulation.settings": "roleml.runs.settings",
    "roleml.simulation.sweep.earlier": "roleml.simulation.sweep.base_run",
    "roleml.simulation.task_limit": "roleml.simulation.actors.task_limit",
    "roleml.simulation.timeline": "roleml.simulation.simulated_devices.timeline",
    "roleml.simulation.worker": "roleml.simulation.worker_processes.serving",
    "roleml.simulation.workers": "roleml.simulation.worker_processes.handles",
}
#: a folder of `roleml.library.rounds` -> the modules that have moved into it
_FOLDERS_OF_ROUNDS = {
    "clients": "absences answers deadline participation pings pool presence rotation",
    "results": "baselines cost evaluation personal_models sampled_evaluation solver stopping stored_scores",
    "sums": "aggregator changed_frozen grouped_sums masked_sum merger_rules "
    "partial_sum secure_sums server_step",
    "transfers": "change_history digest_exchange model_version sent_changes sent_models",
}
for _folder, _modules in _FOLDERS_OF_ROUNDS.items():
    for _module in _modules.split():
        MOVED[f"roleml.library.rounds.{_module}"] = f"roleml.library.rounds.{_folder}.{_module}"

#: old path of a name in a module -> its current path
RENAMED: dict[str, str] = {
    "roleml.hub.at_hub.role.FETCH_S": "roleml.hub.at_hub.run_files.FETCH_S",
    "roleml.hub.at_hub.role.MOST_NOTES": "roleml.hub.at_hub.run_requests.MOST_NOTES",
    "roleml.hub.at_hub.role.MOST_OPEN": "roleml.hub.at_hub.run_requests.MOST_OPEN",
    "roleml.hub.at_hub.role.QUIET_S": "roleml.hub.at_hub.site_requests.QUIET_S",
    "roleml.hub.at_hub.schedule.CANNOT_COMPARE": "roleml.hub.at_hub.rosters.CANNOT_COMPARE",
    "roleml.hub.at_hub.schedule.RETURN_S": "roleml.hub.at_hub.dispatcher.RETURN_S",
    "roleml.hub.at_hub.schedule.SILENT_S": "roleml.hub.at_hub.member.SILENT_S",
    "roleml.hub.at_hub.schedule.SLOWEST_BYTES_PER_S": "roleml.hub.at_hub.member.SLOWEST_BYTES_PER_S",
    "roleml.hub.execution.supervisor.BROKER": "roleml.hub.execution.job.BROKER",
    "roleml.hub.execution.supervisor.JOB": "roleml.hub.execution.job.JOB",
    "roleml.library.compat.validation_data": "roleml.library.rounds.validation_data.validation_data",
    "roleml.library.data.counting.counted": "roleml.library.data.generic.counting.with_sample_counter",
    "roleml.library.data.data._collect_streams": "roleml.library.data.divided_data._collect_streams",
    "roleml.library.data.data.not_warning": "roleml.library.data.common.shown_warnings.not_warning",
    "roleml.library.data.dataset_items.FieldLayout": "roleml.library.data.common.field_layout.FieldLayout",
    "roleml.library.data.decoding.Deep": "roleml.library.data.image_files.image_decoding.HighDepthImage",
    "roleml.library.data.decoding.picture_of": (
        "roleml.library.data.image_files.image_decoding.with_bit_depth"
    ),
    "roleml.library.data.folders.named_images": (
        "roleml.library.data.image_files.image_folders.read_listed_images"
    ),
    "roleml.library.data.layout.Placed": "roleml.library.data.common.folder_layout.PlacedFile",
    "roleml.library.data.layout.placed": "roleml.library.data.common.folder_layout.detect_splits",
    "roleml.library.data.loading.Finish": "roleml.library.data.common.batch_transform.BatchTransform",
    "roleml.library.data.object_reader._JoinedSamples": "roleml.library.data.in_python.compat.PickledSamples",
    "roleml.library.data.object_reader._UnscannedSamples": (
        "roleml.library.data.in_python.compat.PickledSamples"
    ),
    "roleml.library.data.objects.stored": "roleml.library.data.in_python.object_reader.collect_batches",
    "roleml.library.data.pixels.new_images": "roleml.library.data.image_files.pixels.images_for_prediction",
    "roleml.library.data.sources.Source": "roleml.library.data.common.source.Source",
    "roleml.library.data.sources.Store": "roleml.library.data.common.reader_tools.SpooledArray",
    "roleml.library.data.sources.as_typed": "roleml.library.data.common.strings.normalise_typography",
    "roleml.library.data.sources.is_code": "roleml.library.data.common.strings.is_code",
    "roleml.library.data.sources.key_of": "roleml.library.data.common.strings.key_of",
    "roleml.library.data.sources.name_of": "roleml.library.data.common.strings.name_of",
    "roleml.library.data.sources.some": "roleml.library.data.common.strings.some",
    "roleml.library.data.sources.tidy": "roleml.library.data.common.strings.normalise_whitespace",
    "roleml.library.data.tables.inputs.inputs_of": (
        "roleml.library.data.tables.table_source.describe_input_columns"
    ),
    "roleml.library.data.tables.records.flat": "roleml.library.data.tables.json_rows.flatten_record",
    "roleml.library.data.tables.spellings.hints": "roleml.library.data.tables.renaming.rename_hints",
    "roleml.library.data.tables.survey.Survey": "roleml.library.data.tables.survey.ColumnSurvey",
    "roleml.library.data.tables.survey.kind_of": "roleml.library.data.tables.survey.infer_column_type",
    "roleml.library.data.tables.table.common_names": "roleml.library.data.tables.table.unify_column_names",
    "roleml.library.data.tables.values.date_of": "roleml.library.data.tables.values.parse_date",
    "roleml.library.data.tables.values.is_value": "roleml.library.data.tables.values.is_number_or_date",
    "roleml.library.data.tables.values.number_of": "roleml.library.data.tables.values.parse_number",
    "roleml.library.models.entries.in_form": "roleml.library.models.entries.restore_integer_type",
    "roleml.library.models.mistakes.explaining": "roleml.library.models.data_errors.explain_errors",
    "roleml.library.models.mistakes.wrong_label": "roleml.library.models.data_errors.label_message",
    "roleml.library.models.mistakes.wrong_width": "roleml.library.models.data_errors.width_message",
    "roleml.library.models.parameters.fitted": "roleml.library.models.parameters.validate_update",
    "roleml.library.models.parameters.moved": "roleml.library.models.parameters.apply_change",
    "roleml.library.models.torch.batches.fitted": "roleml.library.models.torch.batches.labels_for_loss",
    "roleml.library.models.torch.parts.copied": "roleml.library.models.torch.attributes.deep_copy",
    "roleml.library.rounds.LocalTrainer": "roleml.library.trainers.local_training.LocalTrainer",
    "roleml.library.rounds.Request": "roleml.library.trainers.local_training.Request",
    "roleml.library.short_form.methods.Method": "roleml.experiments.short_form.compat.Method",
    "roleml.library.short_form.methods.method_of": "roleml.experiments.short_form.compat.method_of",
    "roleml.library.short_form.methods.record_options": "roleml.experiments.short_form.compat.record_options",
    "roleml.library.short_form.models.constructed": "roleml.library.models.elements.with_restoring",
    "roleml.library.short_form.models.is_a": "roleml.library.models.elements.is_instance_by_name",
    "roleml.library.short_form.models.made": "roleml.library.models.elements.build_model",
    "roleml.library.short_form.models.model_of": "roleml.experiments.short_form.compat.model_of",
    "roleml.library.short_form.saved.described": "roleml.experiments.short_form.compat.described",
    "roleml.library.short_form.saved.fingerprint_of": "roleml.experiments.short_form.compat.fingerprint_of",
    "roleml.library.short_form.tables.table_roles": "roleml.experiments.short_form.compat.table_roles",
    "roleml.library.short_form.tables.uses_columns": (
        "roleml.experiments.short_form.choices.tree_options.uses_columns"
    ),
    "roleml.library.short_form.tables.OF_FILES": "roleml.library.data.common.options.OF_FILES",
    "roleml.library.short_form.tables.forest_in": "roleml.library.prediction.saved.forest_in",
    "roleml.simulation.workers.spread": "roleml.simulation.worker_processes.placement.divide_among_workers",
    "roleml.runs.compare.table.Table": "roleml.runs.compare.table.ComparisonTable",
    "roleml.library.script_clients.loop.Client": "roleml.library.trainers.current_client.Client",
}

Kind = Literal["invoker", "provider", "messaging", "collective"]

#: module path -> (class name, kind, mode); the mode is the setting that a component still selects
COMPONENTS: dict[str, list[tuple[str, Kind, str | None]]] = {
    "roleml.extensions.messaging.invokers.requests": [("RequestsProcedureInvoker", "invoker", None)],
    "roleml.extensions.messaging.providers.flask": [("FlaskProcedureProvider", "provider", None)],
    "roleml.extensions.messaging.comb.grpc.component": [("GRPCMessagingComponent", "messaging", None)],
    "roleml.extensions.messaging.default.comb": [("DefaultMessagingComponent", "messaging", None)],
    "roleml.extensions.messaging.default.separate": [
        ("DefaultProcedureInvoker", "invoker", None),
        ("DefaultProcedureProvider", "provider", None),
    ],
    "roleml.core.messaging.null": [
        ("ProcedureInvokerDisabled", "invoker", "disabled"),
        ("ProcedureProviderDisabled", "provider", "disabled"),
        ("MessagingComponentDisabled", "messaging", "disabled"),
    ],
    "roleml.core.actor.group.base": [("CollectiveImplementor", "collective", None)],
    "roleml.core.actor.group.impl.threaded": [("ThreadedCollectiveImplementor", "collective", "parallel")],
    "roleml.core.actor.group.impl.sequential": [
        ("SequentialCollectiveImplementor", "collective", "sequential")
    ],
    "roleml.core.actor.group.impl.null": [("CollectiveImplementorDisabled", "collective", "disabled")],
}


class LegacyComponent:
    """A component class of RoleML 0.3. It is accepted as before, but does nothing."""

    legacy_name: ClassVar[str]
    kind: ClassVar[Kind]
    mode: ClassVar[str | None]

    def __init__(self, *_: Any, **options: Any) -> None:
        self.options = options


#: The rows of ``MOVED``, with the current path of each old module's package. Python itself asks for such
#: mixed paths: ``from old_package import module`` uses the ``__name__`` of the package.
_steps: dict[str, str] = {}


def current_path(path: str) -> str:
    """Return today's dotted path of a module, or of a name in a module."""
    current, *names = path.split(".")
    for name in names:
        current = _steps.get(f"{current}.{name}", f"{current}.{name}")
    return current


for _old in sorted(MOVED):
    _package, _, _name = _old.rpartition(".")
    _steps[f"{current_path(_package)}.{_name}"] = MOVED[_old]

#: all packages above the paths of the tables
_PACKAGES = {path.rsplit(".", up)[0] for path in (*_steps, *COMPONENTS) for up in range(1, path.count("."))}

#: the rows of ``RENAMED``, by the current path of the module that had the name
_old_names: dict[str, dict[str, str]] = {}
for _old, _current in RENAMED.items():
    _module, _, _name = _old.rpartition(".")
    _old_names.setdefault(current_path(_module), {})[_name] = _current


class _LoaderWithOldNames:
    """Python's loader of a module, which also gives the module its old names. They are imported on use."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        names, own = _old_names.get(module.__name__, {}), vars(module).get("__getattr__")

        def find(name: str) -> Any:
            if name in names:
                home, _, current = names[name].rpartition(".")
                return getattr(importlib.import_module(home), current)
            if own is None:
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            return own(name)

        vars(module)["__getattr__"] = find
        # `from module import *` also gives the old names, except the private ones, which only pickles need.
        old_names = [name for name in names if not name.startswith("_")]
        current_names = [name for name in vars(module) if not name.startswith("_")]
        vars(module)["__all__"] = sorted({*vars(module).get("__all__", current_names), *old_names})


class _LegacyFinder:
    """Import hook for the paths in the tables, and for the packages above them.

    It implements the finder and loader protocols without their base classes: importing ``importlib.abc``
    would take longer than all light modules of roleml together.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not fullname.startswith("roleml."):
            return None
        if fullname in _old_names and (real := PathFinder.find_spec(fullname, path)):
            real.loader = _LoaderWithOldNames(real.loader)  # type: ignore[assignment]  # a loader by protocol
            return real
        current = current_path(fullname)
        is_package = current in _PACKAGES
        if is_package and current == fullname:
            real = PathFinder.find_spec(fullname, path)
            if real is not None and real.origin is not None:  # not just a folder with a __pycache__
                return None
        elif not is_package and current not in COMPONENTS:
            real = None if current == fullname else importlib.util.find_spec(current)
            if real is None:
                return None
            is_package = real.submodule_search_locations is not None
        return ModuleSpec(fullname, self, is_package=is_package)  # type: ignore[arg-type]  # a loader by protocol

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the program of a module, for ``python -m``."""
        current = current_path(fullname)
        program = f"import runpy; runpy.run_module({current!r}, run_name='__main__', alter_sys=True)"
        return None if current == fullname else compile(program, fullname, "exec")

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        for class_name, kind, mode in COMPONENTS.get(name, ()):
            fields = {"legacy_name": class_name, "kind": kind, "mode": mode, "__module__": name}
            setattr(module, class_name, type(class_name, (LegacyComponent,), fields))
        current = current_path(name)
        if current == name:
            return
        home = importlib.import_module(current)
        if current in _PACKAGES:
            vars(home).setdefault("__path__", [])  # a package that has become a file keeps its modules
        # Another thread that imports this path at the same time may already hold the empty module.
        vars(module)["__getattr__"] = lambda attribute: getattr(home, attribute)
        sys.modules[name] = home


_FINDER = _LegacyFinder()


def install() -> None:
    """Make the tables importable. Further calls change nothing.

    The hook is the first one. After ``git pull``, an old folder may be left with its ``__pycache__``, and
    Python's own finder would take it for an empty package.
    """
    if _FINDER not in sys.meta_path:
        sys.meta_path.insert(0, _FINDER)
