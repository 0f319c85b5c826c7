"""All names that authors of roles and applications need: ``import roleml.essentials as rml``."""

from __future__ import annotations

from roleml.core.actor.actor import Actor, BaseActor
from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.actor.group.makers import Relationship
from roleml.core.actor.group.util.collections import (
    MergerTimeoutError,
    MergingFailedError,
    TaskResultCollector,
)
from roleml.core.actor.promise import Promise
from roleml.core.actor.rng_state import seeded
from roleml.core.actor.senders.latest_value import LatestValue
from roleml.core.actor.senders.worker_pool import WorkerPool, WorkerSession
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.element import ParsedElementImplementationSpec
from roleml.core.builders.errors import ConfigError
from roleml.core.builders.keys import (
    ActorBootstrapSpec,
    ElementImplementationSpec,
    LogConsoleType,
    RoleDescriptor,
    RoleSpec,
)
from roleml.core.context import ActorNotFoundError, RoleInstanceID, RoleInstanceIDTuple
from roleml.core.role.base import Role
from roleml.core.role.channels import (
    Event,
    EventHandler,
    MemberChange,
    MemberHandler,
    Service,
    Task,
    attribute,
)
from roleml.core.role.elements import ConstructStrategy, Element, Factory, InitializeStrategy
from roleml.core.role.exceptions import (
    CallerError,
    ChannelNotFoundError,
    HandlerError,
    NoSuchRoleError,
    RoleInteractionError,
    TaskCancelledError,
    TaskResultTimeoutError,
)
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.metrics import Metrics
from roleml.core.role.proxies import Payload
from roleml.core.role.types import (
    Args,
    ErrorHandlingStrategy,
    EventSubscriptionMode,
    Message,
    MyArgs,
    MyPayloads,
    Payloads,
    PluginAttribute,
    TaskInvocation,
)
from roleml.messaging.codec import register_dataclass, register_named_tuple
from roleml.messaging.exceptions import MessagingError
from roleml.shared.accounting.scopes import measuring
from roleml.shared.deadline import Deadline
from roleml.shared.errors import RoleMLError
from roleml.shared.executors import waiting
from roleml.shared.interfaces import Runnable
from roleml.shared.training_time import pace_training

__all__ = [
    "Actor",
    "ActorBootstrapSpec",
    "ActorBuilder",
    "ActorNotFoundError",
    "Args",
    "BaseActor",
    "CallerError",
    "ChannelNotFoundError",
    "CheckpointError",
    "ConfigError",
    "ConstructStrategy",
    "Deadline",
    "Element",
    "ElementImplementationSpec",
    "ErrorHandlingStrategy",
    "Event",
    "EventHandler",
    "EventSubscriptionMode",
    "Factory",
    "HandlerError",
    "InitializeStrategy",
    "LatestValue",
    "LogConsoleType",
    "MemberChange",
    "MemberHandler",
    "MergerTimeoutError",
    "MergingFailedError",
    "Message",
    "MessagingError",
    "Metrics",
    "MyArgs",
    "MyPayloads",
    "NoSuchRoleError",
    "ParsedElementImplementationSpec",
    "Payload",
    "Payloads",
    "PluginAttribute",
    "Promise",
    "Relationship",
    "Role",
    "RoleDescriptor",
    "RoleInstanceID",
    "RoleInstanceIDTuple",
    "RoleInteractionError",
    "RoleMLError",
    "RoleSpec",
    "Runnable",
    "Service",
    "Task",
    "TaskCancelledError",
    "TaskInvocation",
    "TaskResultCollector",
    "TaskResultTimeoutError",
    "WorkerPool",
    "WorkerSession",
    "attribute",
    "check_cancelled",
    "measuring",
    "pace_training",
    "register_dataclass",
    "register_named_tuple",
    "seeded",
    "waiting",
]
