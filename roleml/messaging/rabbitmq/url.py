"""The URL of a RabbitMQ broker: hosts, user, and options."""

from __future__ import annotations

import os
import platform
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import SplitResult, parse_qsl, quote, unquote, urlencode, urlsplit

import pika
import pika.credentials

import roleml
from roleml.messaging.observers import owner_of
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.proxy import SANDBOX_RELAY, Proxy, host_and_port
from roleml.shared.build import build_id
from roleml.shared.suggestions import did_you_mean
from roleml.shared.text_files import read_text

#: Less than the broker's default of 60 s, so that a frozen peer is noticed within half a minute.
HEARTBEAT_S = 8
CONNECT_TIMEOUT_S = 10.0

_OPTIONS = "heartbeat cafile cadata certfile keyfile password_file server_name identity label proxy".split()
ESCAPES = (
    "in a user name or password, write '#' as %23, '/' as %2F, '?' as %3F, '@' as %40, '[' as %5B "
    "and '{' as %7B"
)
_MISPLACED = f"the broker URL has a '/' or '?' before its host; {ESCAPES}"
#: The value of the option `proxy` that stands for `SANDBOX_RELAY`. It is on this machine, and needs no TLS.
_SANDBOX = "sandbox"
_IDENTITY = ("required", "claimed")
_TLS_FILES = ("cafile", "certfile", "keyfile")
_DEFAULT_PORTS = {"amqp": 5672, "amqps": 5671}
_OWN_FILES = re.compile("(?<=[?&])(password_file|cafile|certfile|keyfile)=[^&]*&?")
_PLACEHOLDER = re.compile("[{]([^{}]*)[}]")


@dataclass(frozen=True, repr=False)
class BrokerURL:
    """``amqp[s]://user:password@host[:port][,host[:port]...]/vhost?option=value``.

    Several hosts are the nodes of a cluster. They are tried in turn, and actors begin with different ones.

    All actors can have the same URL: ``{actor}`` is replaced by the name of the actor. In the place of the
    user, it is replaced by ``<vhost>.<actor>``. Options:

    - ``heartbeat`` in seconds;
    - ``password_file``: a file with the password, or with a line ``user:password`` for each user;
    - ``cafile``, ``certfile``, ``keyfile`` and ``server_name`` for TLS. With a ``certfile`` and without a
      password, the certificate is the login. Its common name must be the user, by default that of the actor;
    - ``cadata``: the text of a ``cafile``, quoted;
    - ``proxy``: the URL of an HTTP proxy through which to reach the broker, quoted. It needs ``amqps``;
    - ``identity``: see :meth:`identity_of`;
    - ``label``: a text that the management pages show for each connection, consumer and queue.

    The files are read again for each connection, so new passwords and certificates need no restart.

    The environment variables ``ROLEML_BROKER_USER`` and ``ROLEML_BROKER_PASSWORD`` are used if the URL has no
    user or password.

    Raises:
        ValueError: the URL is not valid, or names a file that cannot be used.
    """

    scheme: str
    hosts: tuple[tuple[str, int], ...]
    vhost: str
    user: str
    given_password: str
    options: Mapping[str, str] = field(default_factory=dict)
    ambiguous: bool = False
    """True if the supposed host and vhost may be parts of the password, as in ``user:a@b/c@host``."""

    @staticmethod
    def parse(url: str, actor: str = "") -> BrokerURL:
        parts = _split(BrokerURL.of_actor(url, actor) if actor else url)
        credentials, _, hosts = parts.netloc.rpartition("@")
        user, _, password = credentials.partition(":")
        options = dict(parse_qsl(parts.query, keep_blank_values=True))
        for option in options:
            if option not in _OPTIONS:
                if "@" in parts.query:  # the supposed option is in the password
                    raise ValueError(_MISPLACED)
                raise ValueError(
                    f"unknown option {option!r} in the broker URL{did_you_mean(option, _OPTIONS)}"
                )
        if options.get("identity", "claimed") not in _IDENTITY:
            raise ValueError(
                f"identity={options['identity']} in the broker URL; expected required or claimed"
                f"{did_you_mean(options['identity'], _IDENTITY)}"
            )
        if not options.get("heartbeat", "0").isdecimal():
            raise ValueError(
                f"heartbeat={options['heartbeat']} in the broker URL; expected a whole number of seconds"
            )
        user, password = unquote(user) or os.environ.get("ROLEML_BROKER_USER", ""), unquote(password)
        if not password and "password_file" not in options:
            password = os.environ.get("ROLEML_BROKER_PASSWORD", "")
            if not password and "certfile" not in options:
                password = "guest"
        by_certificate = not password and "password_file" not in options
        vhost = unquote(parts.path[1:]) or "/"
        if not user and by_certificate and actor:
            user = _own_user(vhost, actor)
        parsed = BrokerURL(
            parts.scheme,
            tuple(_host(host, _DEFAULT_PORTS[parts.scheme]) for host in hosts.split(",")),
            vhost,
            user or "guest",
            password,
            options,
            ambiguous="@" in parts.path,
        )
        _ = parsed.password  # raises for a file that cannot be used
        if parsed.proxy not in (None, SANDBOX_RELAY) and parsed.scheme != "amqps":
            raise ValueError(
                "without TLS, the 'proxy' could read the password and all messages; use amqps://"
            )
        return parsed

    @staticmethod
    def of_actor(url: str, actor: str) -> str:
        """Replace ``{actor}`` in a URL. Raises ValueError for an actor's user without a vhost."""
        credentials, at, rest = url.partition("@")
        scheme, slashes, user = credentials.partition("://")
        if at and user.partition(":")[0] == "{actor}":
            own = quote(_own_user(unquote(_split(url).path[1:]) or "/", actor), safe="")
            url = f"{scheme}{slashes}{user.replace('{actor}', own, 1)}@{rest}"
        return url.replace("{actor}", owner_of(actor))

    @staticmethod
    def check(url: str, actor: str = "") -> None:
        """Raise the errors of `parse`. Without an actor, the files in the URL are not checked."""
        if actor:
            BrokerURL.parse(url, actor).check_files()
        else:
            BrokerURL.parse(_OWN_FILES.sub("", url))

    def with_plain_user(self) -> BrokerURL | None:
        """Return the URL with the user ``<actor>`` instead of ``<vhost>.<actor>``, or None for other users.

        Some brokers have such users. Use this if the login of the first one is refused.
        """
        application, dot, actor = self.user.rpartition(".")
        if not dot or application != self.vhost or self.options.get("identity") == "required":
            return None
        return replace(self, user=actor)

    @property
    def on_cluster(self) -> bool:
        """True if the broker has several nodes."""
        return len(self.hosts) > 1

    @property
    def proxy(self) -> Proxy | None:
        """The HTTP proxy for all connections, or None if they are direct."""
        if "proxy" not in self.options:
            return None
        if self.options["proxy"] == _SANDBOX:
            return SANDBOX_RELAY
        return Proxy.parse(self.options["proxy"])

    @property
    def tls_files(self) -> list[str]:
        """The paths of the certificates and the key that the URL names."""
        return [self.options[name] for name in _TLS_FILES if name in self.options]

    @property
    def login_files(self) -> list[str]:
        """The paths of the files with which this user logs in."""
        return [
            self.options[name] for name in ("password_file", "certfile", "keyfile") if name in self.options
        ]

    def for_sandbox(self) -> str:
        """Return this URL for a process that reaches the broker through `SANDBOX_RELAY`.

        It has only this user's password, which a `password_file` has among others, and no proxy's login.
        """
        options = {name: value for name, value in self.options.items() if name != "password_file"}
        login = f"{quote(self.user, safe='')}:{quote(self.password, safe='')}"
        hosts = ",".join(host_and_port(host, port) for host, port in self.hosts)
        query = urlencode({**options, "proxy": _SANDBOX}, quote_via=quote)
        return f"{self.scheme}://{login}@{hosts}/{quote(self.vhost, safe='')}?{query}"

    @property
    def password(self) -> str:
        """The current password, or '' for a login by certificate. Raises ValueError for an unusable file."""
        if not self.given_password and "password_file" in self.options:
            return _password_in(Path(self.options["password_file"]), self.user)
        return self.given_password

    def check_files(self) -> None:
        """Raise ValueError if the files for TLS cannot be used."""
        self.tls()

    def __str__(self) -> str:
        if self.ambiguous:
            return f"{self.scheme}://{self.user}@..."
        hosts = ",".join(f"{host}:{port}" for host, port in self.hosts)
        return f"{self.scheme}://{self.user}@{hosts}/{self.vhost.strip('/')}"

    def __repr__(self) -> str:
        return f"<BrokerURL {self}>"

    def identity_of(self, actor: str) -> str | None:
        """Return the application in which the broker verifies the sender of each message, or None.

        This needs a broker user for each actor, ``<vhost>.<actor>``. By default, an actor with such a user
        expects the same of the others. The option ``identity`` can change this.

        Raises:
            ValueError: identity is required, and this actor connects as another user.
        """
        own = topology.user_of(self.vhost, actor)
        identity = self.options.get("identity", "required" if self.user == own else "claimed")
        if identity == "claimed":
            return None
        if self.user != own:
            raise ValueError(
                f"actor {actor} connects as broker user {self.user!r}, but identity=required needs its own "
                f"user {own!r}: start the URL with {self.scheme}://{{actor}}@, or remove identity"
            )
        return self.vhost

    def parameters(self, index: int, properties: Mapping[str, str]) -> pika.ConnectionParameters:
        """Return the parameters of a connection to the host of this index, modulo the number of hosts.

        The management pages show the ``properties``, with the ``connection_name`` in their lists.
        """
        host, port = self.hosts[index % len(self.hosts)]
        return pika.ConnectionParameters(
            host,
            port,
            self.vhost,
            self._credentials(),
            heartbeat=int(self.options.get("heartbeat", HEARTBEAT_S)),
            ssl_options=self._ssl_options(host),
            socket_timeout=CONNECT_TIMEOUT_S,
            stack_timeout=CONNECT_TIMEOUT_S,
            # A larger message would end the connection, and then arrive again. Instead, it is rejected later.
            max_inbound_message_body_size=pika.ConnectionParameters.MAX_INBOUND_MESSAGE_BODY_SIZE_LIMIT,
            client_properties={
                "product": "RoleML",
                "version": roleml.__version__,
                "build": build_id(),
                "platform": f"Python {platform.python_version()}",
                "information": f"pika {pika.__version__}",
                "verifies": "yes" if self._verifies_senders() else "no",
                **properties,
            },
        )

    def _verifies_senders(self) -> bool:
        """Return True if the actor to which this user belongs has an identity: see `identity_of`."""
        return self.user.rpartition(".")[0] == self.vhost and self.options.get("identity") != "claimed"

    def _credentials(self) -> pika.PlainCredentials | pika.credentials.ExternalCredentials:
        if password := self.password:
            return pika.PlainCredentials(self.user, password)
        return pika.credentials.ExternalCredentials()

    def _ssl_options(self, host: str) -> pika.SSLOptions | None:
        context = self.tls()
        if context is None:
            return None
        return pika.SSLOptions(context, self.options.get("server_name", host))

    def tls(self) -> ssl.SSLContext | None:
        """Return the settings for TLS, or None without it. Raises ValueError for unusable files."""
        if self.scheme != "amqps":
            return None
        try:
            context = ssl.create_default_context(
                cafile=self.options.get("cafile"), cadata=self.options.get("cadata")
            )
            if "certfile" in self.options:
                context.load_cert_chain(self.options["certfile"], self.options.get("keyfile"))
        except OSError as e:  # includes ssl.SSLError
            files = ", ".join(f"{name}={self.options[name]}" for name in _TLS_FILES if name in self.options)
            raise ValueError(
                f"the broker URL names files that cannot be used ({files or 'cadata'}): {e}"
            ) from e
        return context


def _own_user(vhost: str, actor: str) -> str:
    if vhost == "/":
        raise ValueError(
            "the broker user of an actor is <vhost>.<actor>, but the broker URL has no vhost: "
            "add the vhost of the application at the end, /NAME"
        )
    return topology.user_of(vhost, actor)


def _password_in(file: Path, user: str) -> str:
    try:
        lines = read_text(file).splitlines()
    except OSError as e:
        raise ValueError(f"the broker URL's password_file {file} cannot be read: {e.strerror}") from e
    passwords = dict(line.split(":", 1) for line in reversed(lines) if ":" in line)
    for name in (user, user.rpartition(".")[2]):  # see `with_plain_user`
        if name in passwords:
            return passwords[name]
    if len(lines) == 1:
        return lines[0].strip()
    raise ValueError(
        f"{file} has no password for {user}: expected a line {user}:PASSWORD, or only the password"
    )


def _split(url: str) -> SplitResult:
    """Split a URL. Errors do not show any part of a password, even if it has characters with a meaning."""
    scheme, slashes, _ = url.partition("://")
    if not slashes or scheme.lower() not in _DEFAULT_PORTS:
        other = f", not {scheme}://" if slashes and scheme.isalnum() else ""
        raise ValueError(f"a RabbitMQ URL starts with amqp:// or amqps://{other}")
    try:
        parts = urlsplit(url)
    except ValueError:  # its text may have a part of the password
        raise ValueError(
            "the broker URL is not valid: it has an incomplete IPv6 address, or unusual characters; "
            f"{ESCAPES}"
        ) from None
    if parts.fragment:
        raise ValueError(f"there is a '#' in the broker URL; {ESCAPES}")
    # A vhost may have an '@'. With a port or a further vhost behind it, it is the end of a password.
    if re.search("@.*[/:]" if "@" in parts.netloc else "@", parts.path):
        raise ValueError(_MISPLACED)
    for name in _PLACEHOLDER.findall(url):
        if name != "actor":
            secret = (url.partition("://")[2].rpartition("@")[0] or parts.netloc).partition(":")[2]
            shown = "placeholder" if name in secret else f"{{{name}}}"
            raise ValueError(f"unknown {shown} in the broker URL; only {{actor}} can be used; {ESCAPES}")
    return parts


def _host(text: str, default_port: int) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{text}")
        host, port = parts.hostname or "localhost", parts.port or default_port
    except ValueError:  # the supposed port may be a password, if the host is missing
        raise ValueError(
            f"{text.partition(':')[0]!r} in the broker URL has no valid port, which is a number up to 65535; "
            "expected host:port, or user:password@host:port"
        ) from None
    if any(character.isspace() for character in host):
        raise ValueError(f"{host!r} in the broker URL is not a host")
    return host, port
