"""A client for RabbitMQ's management API."""

from __future__ import annotations

import base64
import http.client
import json
import re
import ssl
import urllib.error
import urllib.request
import uuid
from collections.abc import Mapping, Sequence
from functools import partial
from http import HTTPStatus
from types import MappingProxyType
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote, urlencode, urlsplit, urlunsplit

from roleml.messaging.exceptions import MsgConnectionError

if TYPE_CHECKING:
    from roleml.messaging.rabbitmq.url import BrokerURL


TIMEOUT_S = 60.0
#: The usual distance from the port of a broker to that of its management plugin: 5672 and 15672, or 5671 and
#: 15671 with TLS.
PORTS_ABOVE = 10_000
HIGHEST_PORT = 65535


class ManagementAPI:
    """The API at ``http[s]://user[:password]@host[:port]``. ``password`` is for a URL without one.

    Raises:
        ValueError: the URL is not valid.
    """

    def __init__(self, url: str, *, password: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        try:
            parts = urlsplit(url)
            if parts.port == 0 or "@" in f"{parts.path}{parts.query}{parts.fragment}":
                raise ValueError
        except ValueError:  # nothing of the URL is shown, since its password may be anywhere
            raise ValueError(
                "the management URL is not valid: expected http[s]://user:password@host:15672; in the "
                "password, write '#' as %23, '/' as %2F, '?' as %3F and '@' as %40"
            ) from None
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(
                f"{parts.scheme}://{parts.hostname} is not a management URL: expected http[s]://user@host:15672"
            )
        host = parts.netloc.rpartition("@")[2]
        #: one URL for each node of a cluster; the first one is used until it cannot be reached
        self._bases = [urlunsplit((parts.scheme, host, f"{parts.path.rstrip('/')}/api", "", ""))]
        is_here = parts.hostname == "localhost" or parts.hostname.startswith(("127.", "::1"))
        self._opener = _opener(through_proxy=not is_here, tls=tls)
        self._user = unquote(parts.username or "guest")
        given = password if parts.password is None else unquote(parts.password)
        self._login = base64.b64encode(f"{self._user}:{given or 'guest'}".encode()).decode()
        #: true if the supposed host may be a part of a password
        self._hides_host = False

    def __str__(self) -> str:
        return self._bases[0]

    @classmethod
    def beside(cls, broker: BrokerURL, url: str | None = None, *, logs_in: bool = False) -> ManagementAPI:
        """Return the API at ``url``, or else the API of a broker, for the same user. Raises ValueError.

        Its port is that of the broker plus 10,000. The password is as protected as on the way to the broker:
        an ``amqps://`` URL needs an API with TLS, whose certificate has the same authority. For a ``url``,
        the authorities of the system are also accepted. With ``logs_in``, a ``url`` without a user gets the
        login of the broker.
        """
        login = f"{quote(broker.user, safe='')}:{quote(broker.password, safe='')}"
        if url is not None:
            if logs_in and "@" not in url:
                url = url.replace("://", f"://{login}@", 1)
            if (tls := broker.tls()) is not None:
                tls.load_default_certs()
            return cls(url, password=broker.password if logs_in else None, tls=tls)
        scheme, usual = ("https", 15671) if broker.scheme == "amqps" else ("http", 15672)
        places = []
        for host, port in broker.hosts:
            above = port + PORTS_ABOVE
            name = f"[{host}]" if ":" in host else host
            places.append(f"{name}:{above if above <= HIGHEST_PORT else usual}")
        api = cls(f"{scheme}://{login}@{places[0]}")
        api._bases = [f"{scheme}://{place}/api" for place in places]
        api._hides_host = broker.ambiguous
        api._opener = _opener(
            through_proxy=False,
            tls=broker.tls(),
            server_name=broker.options.get("server_name"),
            proxy=broker.options.get("proxy"),
        )
        return api

    def get(self, *path: str, columns: Sequence[str] = ()) -> Any:
        """Return the decoded data at a path, or only these ``columns`` of it.

        Raises:
            MsgConnectionError: the broker cannot be reached, or refuses.
        """
        return self._decode(self._ask("GET", path, None, {"columns": ",".join(columns)} if columns else {}))

    def has(self, *path: str) -> bool:
        """Return True if there is an object at a path. Raises the errors of `get`."""
        try:
            self._ask("GET", path, None)
        except MsgConnectionError as error:
            if getattr(error.__cause__, "code", None) == HTTPStatus.NOT_FOUND:
                return False
            raise
        return True

    def keeps_topic_permissions(self, vhost: str, user: str) -> bool:
        """Return True if the broker stores topic permissions. Some products silently drop them on import.

        Unless `user` has some already, this tries them on a temporary user who cannot log in. A missing vhost
        is created, and remains only if the answer is True. Raises the errors of `get`.
        """
        if self._has_topic_permissions(vhost, user):
            return True
        is_new_vhost = not self.has("vhosts", vhost)
        name = f"{vhost}.@trial-{uuid.uuid4().hex[:8]}"
        definitions = {
            "vhosts": [{"name": vhost}] if is_new_vhost else [],
            "users": [{"name": name, "password_hash": "", "tags": []}],
            "topic_permissions": [
                {"user": name, "vhost": vhost, "exchange": "amq.topic", "write": "^$", "read": "^$"}
            ],
        }
        is_kept = False
        try:
            self.post("definitions", body=definitions)  # even if it fails, it may have created something
            is_kept = self._has_topic_permissions(vhost, name)
        finally:
            self._delete_if_present("users", name)
            if is_new_vhost and not is_kept:
                self._delete_if_present("vhosts", vhost)
        return is_kept

    def _delete_if_present(self, *path: str) -> None:
        if self.has(*path):
            self.delete(*path)

    def _has_topic_permissions(self, vhost: str, user: str) -> bool:
        path = ("topic-permissions", vhost, user)
        return self.has(*path) and bool(self.get(*path))

    def exported_users(self) -> list[dict[str, Any]]:
        """Return all users, each with its ``name`` and ``password_hash``. Raises the errors of `get`.

        They come from the exported definitions, since ``/api/users`` has no hashes after RabbitMQ 4.3.
        """
        users: list[dict[str, Any]] = self.get("definitions")["users"]
        return users

    def alarms(self) -> list[str]:
        """Return the scarce resources, such as ``memory`` or ``disk``. Until they are free, nobody can send.

        Raises the errors of `get`.
        """
        answer = self._decode(self._ask("GET", ("health", "checks", "alarms"), None, unhealthy=True))
        return sorted({str(alarm["resource"]) for alarm in answer.get("alarms", ())})

    def post(self, *path: str, body: Any) -> None:
        """Send data to a path. Raises the errors of `get`."""
        self._ask("POST", path, json.dumps(body).encode())

    def queue_lengths(self, vhost: str) -> dict[str, int]:
        """Return the number of waiting messages in each queue. Raises the errors of `get`.

        Unlike the statistics, these numbers are current, except for replicated queues. Unlike a passive
        declaration, the request does not keep a queue from expiring.
        """
        query = {"disable_stats": "true", "enable_queue_totals": "true", "columns": "name,messages_ready"}
        queues = self._decode(self._ask("GET", ("queues", vhost), None, query))
        return {queue["name"]: queue["messages_ready"] for queue in queues if "messages_ready" in queue}

    def import_definitions(self, definitions: Mapping[str, Any]) -> None:
        """Add or replace users, vhosts and the like. Raises the errors of `get`.

        An existing vhost that the definitions only name is left out, since it would lose its description and
        its tags.
        """
        body = dict(definitions)
        if body.get("vhosts"):
            existing = [{"name": each["name"]} for each in self.get("definitions").get("vhosts", ())]
            body["vhosts"] = [each for each in body["vhosts"] if each not in existing]
        self.post("definitions", body=body)

    def delete(self, *path: str, **conditions: str) -> None:
        """Delete the object at a path, on conditions such as ``if-empty``. Raises the errors of `get`."""
        self._ask("DELETE", path, None, conditions)

    def _decode(self, reply: bytes) -> Any:
        try:
            return json.loads(reply)
        except ValueError as e:
            raise MsgConnectionError(
                f"{self} is not a management API, since it does not answer with JSON; name the right URL "
                "with --management"
            ) from e

    def _ask(
        self,
        method: str,
        path: tuple[str, ...],
        data: bytes | None,
        query: Mapping[str, str] = MappingProxyType({}),
        *,
        unhealthy: bool = False,
    ) -> bytes:
        """Return the reply. With ``unhealthy``, a failed health check is also a reply, not an error."""
        errors = []
        has_refused_certificate = False
        for base in list(self._bases):
            target = "/".join([base, *(quote(part, safe="") for part in path)])
            try:
                return self._ask_node(method, target, data, query, unhealthy=unhealthy)
            except OSError as e:
                reason = getattr(e, "reason", e)
                if isinstance(reason, ssl.SSLCertVerificationError):
                    has_refused_certificate = True
                    reason = f"its certificate is refused: {reason.verify_message.rstrip('.')}"
            except ValueError, http.client.InvalidURL:  # its text may have the password of a proxy
                reason = "this URL, or the proxy's URL in http_proxy or https_proxy, is not valid"
            except http.client.HTTPException:
                reason = "the answer is not complete HTTP; this may be the port for AMQP or TLS"
            errors.append(f"cannot reach {'the management API' if self._hides_host else target}: {reason}")
            self._bases.append(self._bases.pop(0))
        if has_refused_certificate:
            raise MsgConnectionError(
                f"{'. '.join(errors)}; name its CA certificate in the broker URL, as in ?cafile=ca.pem, and "
                "check that the certificate is for this host and has not expired"
            )
        tls = " with TLS (management.ssl.* in rabbitmq.conf)" if str(self).startswith("https:") else ""
        raise MsgConnectionError(
            f"{'. '.join(errors)}; enable the plugin{tls}: rabbitmq-plugins enable rabbitmq_management, or "
            "name its URL with --management. A broker of 'roleml broker up' needs --management at its start"
        )

    def _ask_node(
        self, method: str, target: str, data: bytes | None, query: Mapping[str, str], *, unhealthy: bool
    ) -> bytes:
        if query:
            target += f"?{urlencode(query, safe=',')}"
        headers = {"Authorization": f"Basic {self._login}", "Content-Type": "application/json"}
        request = urllib.request.Request(target, data, headers, method=method)
        try:
            with self._opener.open(request, timeout=TIMEOUT_S) as response:
                answer: bytes = response.read()
                return answer
        except urllib.error.HTTPError as e:
            with e:
                failed = e.read()
            if unhealthy and e.code == HTTPStatus.SERVICE_UNAVAILABLE:
                return failed
            text = failed.decode(errors="replace")[:500]
            raise MsgConnectionError(
                f"{target} refuses user {self._user!r}: {e.code} {text}{_advice(e.code, text)}"
            ) from e


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Does not follow redirects, which would send the password to another place."""

    def redirect_request(self, *_: Any) -> None:
        return None


class _Connection(http.client.HTTPSConnection):
    """A connection to a server whose certificate may have another name than its host."""

    def __init__(self, host: str, tls: ssl.SSLContext, server_name: str, **options: Any) -> None:
        super().__init__(host, context=tls, **options)
        self._tls, self._server_name = tls, server_name

    def connect(self) -> None:
        http.client.HTTPConnection.connect(self)
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=self._server_name)


class _OwnAuthority(urllib.request.HTTPSHandler):
    """Opens connections with the TLS settings of a broker."""

    def __init__(self, tls: ssl.SSLContext, server_name: str) -> None:
        super().__init__(context=tls)
        self._connect = partial(_Connection, tls=tls, server_name=server_name)

    def https_open(self, request: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(self._connect, request)


def _opener(
    *,
    through_proxy: bool,
    tls: ssl.SSLContext | None = None,
    server_name: str | None = None,
    proxy: str | None = None,
) -> urllib.request.OpenerDirector:
    """Return what sends requests. ``through_proxy`` means that of the environment, if there is one."""
    handlers: list[urllib.request.BaseHandler] = [_NoRedirects()]
    if proxy is not None:
        handlers.append(urllib.request.ProxyHandler({"https": proxy}))
    elif not through_proxy:
        handlers.append(urllib.request.ProxyHandler({}))
    if tls is not None:
        handlers.append(
            _OwnAuthority(tls, server_name) if server_name else urllib.request.HTTPSHandler(context=tls)
        )
    return urllib.request.build_opener(*handlers)


def _advice(code: int, reply: str) -> str:
    # RabbitMQ has the status 401 both for a wrong password and for a missing tag.
    if code == 401 and re.search(r"Not (management|administrator|monitor) user", reply):
        return (
            "; the login is right, but this user is not an administrator of the broker. Use one who is, or "
            "run: rabbitmqctl set_user_tags USER administrator"
        )
    if 300 <= code < 400:
        return "; it refers to another URL: name that one with --management"
    if code == 401:
        return "; the user or the password is wrong, or guest is used from another machine"
    if code == 403:
        return "; the user needs the tag administrator"
    return ""
