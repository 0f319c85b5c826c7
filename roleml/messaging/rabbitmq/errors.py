"""Explanations of RabbitMQ's errors, which say what to do. Pure: no sockets, no state."""

from __future__ import annotations

import os
import re
import ssl
import traceback
from collections.abc import Iterator
from enum import Enum

import pika.exceptions
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.proxy import ProxyError
from roleml.messaging.rabbitmq.url import ESCAPES, BrokerURL
from roleml.shared.system_errors import error_text

#: The errors of pika and the system for a connection that cannot be opened. An unknown host and a refused
#: certificate are an `AMQPConnectorException`, which is not an `AMQPError`.
CONNECTION_ERRORS = (pika.exceptions.AMQPError, AMQPConnectorException, OSError)

OWN_ERROR = "an error in RoleML (please report it)"

#: The remedy if an exchange that all actors share was deleted.
RESTORE_EXCHANGE = (
    "add it as a durable topic exchange, and close the connections of all actors, which then bind again"
)

#: reply codes of AMQP
CONNECTION_FORCED, NOT_FOUND, PRECONDITION_FAILED = 320, 404, 406

#: RabbitMQ's message if an inbox has an exclusive consumer
_IN_USE = re.compile("queue 'q[.](?P<actor>[^.']+)[.]@inbox' .*in exclusive use")
#: RabbitMQ's message if a queue exists with other arguments
_OTHER_ARGUMENTS = re.compile(
    "inequivalent arg '(?P<argument>x-[^']+)' for queue '(?P<queue>q[.](?P<actor>[^.']+)[.][^']+)'"
)
_WANTED = "the broker requires a client certificate: add certfile and keyfile to the URL"
_UNKNOWN_CA = "the broker does not trust the CA that signed the URL's certfile"
_HUNG_UP = {"ConnectionResetError", "BrokenPipeError", "SSLEOFError"}
_INTERRUPTED = "this address has worked before, so the network is interrupted or the broker is down"
_PLAIN = "this port does not use TLS: use amqp://, or the port for amqps:// (5671)"
#: text of OpenSSL and of TLS alerts -> advice. The first match is used.
_TLS = {
    "certificate required": _WANTED,
    "unknown ca": _UNKNOWN_CA,
    "bad certificate": "the broker does not accept the URL's certfile",
    "certificate expired": "the URL's certfile has expired",
    "handshake failure": _WANTED,
    "wrong_version_number": _PLAIN,
    "record_layer_failure": _PLAIN,
}
_HOSTNAME_MISMATCH = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH
#: OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED -> advice
_OUTSIDE_VALIDITY = {
    9: "Check the clock of this machine",
    10: "The broker's operator must renew it or its CA certificate, for example by repeating 'roleml "
    "broker up --host'",
}


class Limit(Enum):
    """A limit of the broker: the words in RabbitMQ's refusal, our reason, and the settings that raise it.

    Each reason is one literal that quotes nothing, so a site may tell it to others.
    """

    CONNECTIONS = (
        "connection limit",
        "the broker's limit of connections is reached",
        "max-connections of the vhost or the user, or connection_max",
    )
    CHANNELS = (
        "number of channels opened",
        "the broker's limit of channels is reached",
        "max-channels of the user, or channel_max_per_node",
    )
    QUEUES = (
        "queue limit",
        "the broker's limit of queues is reached",
        "max-queues of the vhost, or cluster_queue_limit",
    )
    EXCHANGES = "exchange limit", "the broker's limit of exchanges is reached", "cluster_exchange_limit"
    CONSUMERS = "consumers per", "the broker's limit of consumers is reached", "consumer_max_per_channel"

    def __init__(self, words: str, reason: str, settings: str) -> None:
        self.words = words
        self.reason = reason
        self.remedy = f"its administrator can raise {settings}"

    def __str__(self) -> str:
        return f"{self.reason}: {self.remedy}"


def reached_limit(error: BaseException) -> Limit | None:
    """Return the limit because of which the broker has refused something, or None for other errors."""
    for cause in _causes(error):
        if isinstance(
            cause, pika.exceptions.ConnectionClosedByBroker | pika.exceptions.ChannelClosedByBroker
        ):
            without_names = re.sub("'[^']*'", "", cause.reply_text)
            return next((limit for limit in Limit if limit.words in without_names), None)
    return None


def reply_code(error: BaseException | None) -> int:
    """Return the AMQP code with which the broker closed a channel, or 0 if it did not."""
    return error.reply_code if isinstance(error, pika.exceptions.ChannelClosedByBroker) else 0


def missing_exchange(reason: BaseException) -> str:
    """Return the exchange for lack of which the broker has closed a channel, or '' for other reasons."""
    match = re.search("no exchange '([^']+)'", str(reason))
    return match[1] if match else ""


def is_missing_queue(error: BaseException | None) -> bool:
    """Return true if a queue does not exist. One whose node is down has the same code, but another text."""
    return reply_code(error) == NOT_FOUND and "no queue" in str(error)


def explain_closing(reason: BaseException) -> str:
    """Return why the broker has closed a channel for sending, with a remedy if actors may not have one."""
    exchange = missing_exchange(reason)
    if exchange.startswith("rml."):
        return f"the exchange {exchange} was deleted. Unless actors may declare it, {RESTORE_EXCHANGE}"
    return str(reason)


def own_error(reason: BaseException) -> BaseException | None:
    """Return the exception of one of our callbacks, if that is why pika has dropped a connection.

    pika reports it like a failure of the network. The traceback of such a failure has only pika's frames.
    """
    cause = reason.__cause__
    frames = traceback.walk_tb(None if cause is None else cause.__traceback__)
    modules = (frame.f_globals.get("__name__", "") for frame, _ in frames)
    return cause if any(name.startswith("roleml.") for name in modules) else None


def is_outage(reason: BaseException) -> bool:
    """Return true if an open connection has ended with the network or the broker, and not by a refusal."""
    if isinstance(reason, pika.exceptions.ConnectionClosedByBroker):
        return bool(reason.reply_code == CONNECTION_FORCED)
    return isinstance(reason, pika.exceptions.AMQPConnectionError) and own_error(reason) is None


def login_refused(error: BaseException) -> bool:
    """Return true if the broker does not know the user, or not with this password."""
    return any(isinstance(cause, pika.exceptions.ProbableAuthenticationError) for cause in _causes(error))


def user_deleted(reason: BaseException) -> bool:
    """Return true if the broker has closed a connection because its user was deleted."""
    is_closed = isinstance(reason, pika.exceptions.ConnectionClosedByBroker)
    return is_closed and re.search("user '.*' is deleted", str(reason)) is not None


def may_pass(error: BaseException) -> bool:
    """Return true if a connection has failed as it does while the broker or the network is starting."""
    causes = list(_causes(error))
    if any(isinstance(cause, ProxyError) and cause.is_refusal for cause in causes):
        return False
    refusals = (pika.exceptions.ProbableAuthenticationError, pika.exceptions.ProbableAccessDeniedError)
    if any(isinstance(cause, pika.exceptions.StreamLostError | ssl.SSLEOFError) for cause in causes):
        return True
    return not any(
        isinstance(cause, (*refusals, pika.exceptions.AuthenticationError, ssl.SSLError)) for cause in causes
    )


def queues_refused(error: MsgConnectionError) -> bool:
    """Return true if an actor could log in, but the broker has refused its name, queues or channels."""
    cause = error.__cause__
    if isinstance(cause, pika.exceptions.ConnectionClosedByBroker):
        return not is_outage(cause)
    return isinstance(cause, pika.exceptions.ChannelClosedByBroker | MsgConnectionError)


def name_taken(actor: str) -> MsgConnectionError:
    """Return the error for a second actor of that name."""
    return MsgConnectionError(
        f"an actor named {actor!r} is already connected to this broker; stop that one first, or give "
        "this one another name (the name of a lost actor is free again within half a minute)"
    )


def inbox_in_use(error: BaseException) -> bool:
    """Return true if an actor cannot consume its inbox, which has a consumer already."""
    if isinstance(error, MsgConnectionError):
        return name_refused(error)
    return _IN_USE.search(str(error)) is not None


def name_refused(error: MsgConnectionError) -> bool:
    """Return true if another actor has the name, or has just left and deleted the inbox."""
    return "is already connected to" in str(error) or NOT_FOUND in map(reply_code, _causes(error))


def explain_refusal(user: str, error: BaseException, blocked: str | None) -> MsgConnectionError:
    """Return the error for a ``user``, such as ``actor NAME``, whose queues the broker refused.

    ``blocked`` is the reason why the broker does not accept messages, if it is blocked.
    """
    if isinstance(error, MsgConnectionError):
        return error
    if in_use := _IN_USE.search(str(error)):
        return name_taken(in_use["actor"])
    if isinstance(error, pika.exceptions.NoFreeChannels):
        return MsgConnectionError(
            f"there is no free channel for {user}: a connection usually has 2,047, and each actor needs "
            "one; distribute the actors over several processes"
        )
    if blocked:
        return MsgConnectionError(
            f"{user} cannot use its queues: the broker does not accept messages now ({blocked}); free "
            "some on its host, and start again"
        )
    return MsgConnectionError(f"{user} cannot use its queues: {explain_queue(error)}")


def other_arguments(error: BaseException) -> tuple[str, str]:
    """Return the queue that exists with other arguments, and the name of one, or '' for other errors."""
    other = _OTHER_ARGUMENTS.search(str(error))
    return (other["queue"], other["argument"]) if other else ("", "")


def explain_queue(error: BaseException) -> str:
    """Return why the broker refused a queue."""
    if limit := reached_limit(error):
        return f"{error}; {limit}"
    other = _OTHER_ARGUMENTS.search(str(error))
    if other is None:
        return str(error)
    return (
        f"the queue {other['queue']} exists with another type: queues are replicated if the broker URL has "
        "several hosts, and classic otherwise; use the same URL as before, or delete the queue with "
        f"`roleml broker forget {other['actor']}`"
    )


def explain(url: BrokerURL, *errors: BaseException, has_worked: bool = False) -> str:
    """Explain an error of pika or the system, and say what to do.

    If all hosts of the URL have been tried, there is one error for each, in their order. If the URL
    `has_worked` before, a connection that just ends casts no doubt on its scheme or its certificates.
    """
    reasons = [_reason(url, error, has_worked=has_worked) for error in errors]
    if url.ambiguous:
        return f"cannot connect to {url}: {reasons[0]}. The URL has an '@' after a '/': {ESCAPES}"
    if len(set(reasons)) > 1:
        hosts = [f"{host}:{port}" for host, port in url.hosts]
        reasons = [". ".join(f"{host}: {reason}" for host, reason in zip(hosts, reasons, strict=True))]
    return f"cannot connect to {url}: {reasons[0]}"


def describe_outage(error: BaseException) -> str:
    """Return the text of an error, for a caller which knows that another connection with its URL worked."""
    cause = error.__cause__
    is_refusal = reply_code(cause) or reached_limit(error)
    if isinstance(cause, CONNECTION_ERRORS) and not is_refusal and may_pass(error):
        *_, innermost = _causes(error)
        return f"cannot reach the broker: {error_text(innermost)}; {_INTERRUPTED}"
    return str(error)


def _reason(url: BrokerURL, error: BaseException, *, has_worked: bool) -> str:
    if type(error) is ValueError:  # an error in the URL, which already says what to do
        return str(error)
    *_, innermost = _causes(error)
    hint = "" if has_worked else _proxy_hint(url, error)
    return f"{error_text(innermost)}; {_advice(url, error, has_worked=has_worked)}{hint}"


def _proxy_hint(url: BrokerURL, error: BaseException) -> str:
    """Suggest the setting `proxy` if a direct connection has failed, and the environment names a proxy."""
    has_variable = os.environ.get("https_proxy") or os.environ.get("HTTPS_PROXY")
    if url.proxy is not None or url.scheme != "amqps" or not has_variable or not may_pass(error):
        return ""
    return (
        ". RoleML does not use https_proxy by itself. If this network needs that proxy, add 'proxy: URL' to "
        "your invitation, or proxy=URL to the broker URL"
    )


def _advice(url: BrokerURL, error: BaseException, *, has_worked: bool) -> str:
    if limit := reached_limit(error):
        return str(limit)
    causes = list(_causes(error))
    kinds = {type(cause).__name__ for cause in causes}
    # pika guesses these two from the moment at which the connection ends. A broker that refuses says so.
    if "StreamLostError" in kinds and kinds & {"ProbableAuthenticationError", "ProbableAccessDeniedError"}:
        return "the broker ended the connection during the login, without a refusal; it may be restarting"
    if "ProbableAuthenticationError" in kinds:
        if not url.password:
            return f"the broker needs a user named {url.user!r}, the common name of the certificate"
        return "the user name or the password is wrong"
    if "ProbableAccessDeniedError" in kinds:
        return f"the vhost {url.vhost!r} does not exist, or refuses user {url.user!r}"
    for cause in causes:
        if isinstance(cause, ProxyError):
            return cause.advice
        if isinstance(cause, ssl.SSLCertVerificationError):
            if cause.verify_code in _HOSTNAME_MISMATCH:
                return (
                    "the broker's certificate is for another host: use that in the URL, or server_name=HOST"
                )
            advice = _OUTSIDE_VALIDITY.get(cause.verify_code, f"Check {_authority(url)}")
            return f"the broker's certificate is refused: {cause.verify_message}. {advice}"
    said = " ".join(map(str, causes))
    for words, advice in _TLS.items():
        if words in said.lower():
            return advice
    if "AuthenticationError" in kinds:
        return "enable this kind of login at the broker: certificates need rabbitmq_auth_mechanism_ssl"
    if "Too many open files" in said:
        return "this process has no free file descriptors: raise the limit with `ulimit -n`"
    if url.proxy is not None and kinds & {
        "gaierror",
        "AMQPConnectorSocketConnectError",
        "ConnectionRefusedError",
    }:
        return f"check that the proxy {url.proxy} is running, and that it can reach the broker"
    if "gaierror" in kinds:
        return "this host name is unknown"
    if has_worked:
        return _INTERRUPTED
    # pika passes on some of them only as text
    if url.scheme == "amqps" and (kinds & _HUNG_UP or any(name in said for name in _HUNG_UP)):
        # With TLS 1.3, the handshake succeeds before the broker checks our certificate. It may close the
        # connection before we receive its reason.
        return f"the broker closed the connection: perhaps {_UNKNOWN_CA}, or {_WANTED}"
    # The reply of another protocol may look like the start of a huge frame.
    if kinds & {"IncompatibleProtocolError", "FrameTooLargeError"}:
        other = "amqps" if url.scheme == "amqp" else "amqp"
        return f"this port does not use {url.scheme}://; try {other}://, unless the broker is just restarting"
    return "check that the broker is running there"


def _authority(url: BrokerURL) -> str:
    if "cadata" in url.options:
        return "the 'authority'"
    return f"cafile={url.options.get('cafile', '(default of the system)')}"


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and all its causes. pika wraps them in several layers, in different ways."""
    yield error
    inner = getattr(error, "exceptions", None) or (getattr(error, "exception", None),)
    for item in (*error.args, *inner, error.__cause__):
        if isinstance(item, BaseException):
            yield from _causes(item)
