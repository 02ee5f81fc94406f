"""One invocation: its streams, environment, global flags, and the client made from them.

Commands check their arguments first and ask for the client or the printer afterwards: only then the
environment is read and only then its errors appear, as in etcdctl.
"""

import os
import shlex
import time
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from pykvctl.connection.endpoints import (
    Endpoint,
    parse_endpoints,
    refuse_connect_urls,
    without_logins,
)
from pykvctl.errors import (
    BadArgumentsError,
    CommandError,
    ExitCode,
    ReportedError,
    RequestError,
)
from pykvctl.options.global_flags import (
    OPTIONS_WITH_VARIABLES,
    URL_VARIABLE,
    GlobalFlags,
    ShadowedVariableError,
    from_environment,
    from_flags,
    unrecognized,
    variable_of,
)
from pykvctl.output import Printer, make_printer
from pykvctl.terminal.hints import hint, hint_about
from pykvctl.terminal.streams import Streams
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.quoting import quote, visible

if TYPE_CHECKING:
    from pykvctl.connection.client import Client
    from pykvctl.connection.diagnosis import Leaderless
    from pykvd.client.inputs.urls import Target
    from pykvd.client.wire.proxy import Router
    from pykvd.daemon.attachment import Attachment

LOGGER = "etcd-client"
#: Seconds for finding out why a call got no response. They are few, because the command has already
#: waited as long as its user allows.
DIAGNOSIS_S = 0.9
#: The variables that name servers and so overrule PYKVD_URL, the stronger one first.
_SERVER_VARIABLES = ("ETCDCTL_DISCOVERY_SRV", "ETCDCTL_ENDPOINTS")


class Session:
    """The context of one pykvctl command: its streams, global flags and clients.

    `given` has only the global flags of the command line.
    """

    def __init__(
        self, streams: Streams, environ: Mapping[str, str], given: Mapping[str, Any]
    ) -> None:
        self.streams = streams
        self.environ = environ
        self.given = given
        self.quiet_variables: frozenset[str] = frozenset()
        self.logger = LOGGER
        self.dash: int | None = None
        """How many arguments came before `--`; None without one."""
        self.follows_url_variable = True
        """Whether PYKVD_URL applies; it does not to commands that name their own servers."""
        self._clients: list[Client] = []
        self._attachments = ExitStack()
        self.attachment: Attachment | None = None
        """The attachment to a `pykvd.open` directory, if the user named one as an endpoint."""
        self._has_told = False
        # The endpoints of the global flags; empty until the command connects to them.
        self._dialled: list[Endpoint] = []
        # The client whose call has timed out, kept so that `why_unanswered` can use it to check
        # whether the cluster lacks a leader.
        self._unanswered: Client | None = None

    @cached_property
    def timeout_s(self) -> float:
        """The request timeout in seconds from --command-timeout, or else from --url or PYKVD_URL.

        ETCDCTL_COMMAND_TIMEOUT is ignored here, as in etcdctl, which sets this timeout before it
        reads the environment.
        """
        return self._with_url(from_flags(self.given), self.given).command_timeout / SECOND

    @property
    def cluster_flags(self) -> tuple[str, ...]:
        """The flags that name the user's store and namespace, to repeat in suggested commands.

        Without them, a suggested command such as `revert` might reach another cluster, and apply
        this cluster's revision number to that one's data.
        """
        if self._target and "url" in self.given:
            return (f"--url {shlex.quote(self._target.shown)}",)
        if self._target:
            return (f'--url "${URL_VARIABLE}"',)
        values = {
            "--endpoints": without_logins(self.given.get("endpoints") or ()),
            "--discovery-srv": self.given.get("discovery_srv"),
            "--discovery-srv-name": self.given.get("discovery_srv_name"),
        }
        return tuple(f"{name} {shlex.quote(value)}" for name, value in values.items() if value)

    @property
    def full_timeout_s(self) -> float:
        """The timeout in seconds from --command-timeout, or else ETCDCTL_COMMAND_TIMEOUT.

        Only some commands honour the variable; the others use `timeout_s`.
        """
        return self.flags.command_timeout / SECOND

    @cached_property
    def flags(self) -> GlobalFlags:
        """Global flags, completed from the environment and the URL.

        In order of precedence, a value comes from its own flag, --url, its ETCDCTL_* variable, or
        PYKVD_URL.
        """
        flags = self._flags_without_url
        kept = {*self.given}
        if "url" not in self.given:
            kept.update(from_environment(self.given, self.environ))
        return self._with_url(flags, kept)

    def _with_url(self, flags: GlobalFlags, kept: Collection[str]) -> GlobalFlags:
        if not self._target:
            return flags
        from pykvctl.options.url import with_target  # noqa: PLC0415  # slow to import

        return with_target(flags, self._target, kept)

    @cached_property
    def _target(self) -> "Target | None":
        """The parsed --url, or else PYKVD_URL if no endpoints are set.

        Using PYKVD_URL prints a note on stderr, so that the user sees which store is meant.
        """
        has_flag = "endpoints" in self.given or self.given.get("discovery_srv")
        has_variable = any(map(self.environ.get, _SERVER_VARIABLES))
        follows = self.follows_url_variable and not (has_flag or has_variable)
        if "url" not in self.given and not (follows and URL_VARIABLE in self.environ):
            return None
        from pykvctl.options.url import target_of  # noqa: PLC0415  # slow to import

        if has_flag:
            raise BadArgumentsError("give either --url, or --endpoints or --discovery-srv")
        if "url" in self.given:
            return target_of("--url", self.given["url"])
        target = target_of(URL_VARIABLE, self.environ[URL_VARIABLE])
        store = visible(target.shown.partition("?")[0])
        inside = f"namespace {quote(target.namespace)}" if target.namespace else "no namespace"
        self.streams.error_line(f"Using {URL_VARIABLE}: {store}, {inside}")
        return target

    @property
    def namespace(self) -> bytes:
        """The prefix that `client` adds to keys, from --url or PYKVD_URL; empty without one."""
        return self._target.namespace.encode() if self._target else b""

    @cached_property
    def _flags_without_url(self) -> GlobalFlags:
        """Global flags, completed from the environment; warns once about unknown variables."""
        try:
            values = from_environment(self.given, self.environ)
        except ShadowedVariableError as error:
            self.log(
                "fatal",
                "conflicting environment variable is shadowed by corresponding command-line flag "
                "(either unset environment variable or disable flag))",
                environment_variable=str(error),
            )
            raise ReportedError from None
        for variable in unrecognized(self.environ, known=self.quiet_variables):
            self.log("warn", "unrecognized environment variable", environment_variable=variable)
        flags = from_flags({**values, **self.given})
        refuse_connect_urls(flags.endpoints)
        if flags.debug:
            self._show(flags)
        return flags

    def _show(self, flags: GlobalFlags) -> None:
        for option in OPTIONS_WITH_VARIABLES:
            value = getattr(flags, option.name)
            self.streams.error_line(f"{variable_of(option)}={option.type.text(value)}")

    @cached_property
    def printer(self) -> Printer:
        """The printer of the chosen format; raises CommandError for an unknown name."""
        flags = self._flags_without_url
        return make_printer(flags.write_out, self.streams, hex_bytes=flags.hex)

    @cached_property
    def endpoints(self) -> list[Endpoint]:
        """The endpoints found by --discovery-srv, if any, or else those of --endpoints."""
        flags = self.flags
        found: list[str] = []
        if flags.discovery_srv:
            from pykvctl.connection.discovery import discover  # noqa: PLC0415  # seldom used

            suffix = flags.discovery_srv_name
            insecure = flags.insecure_discovery
            found = discover(flags.discovery_srv, suffix, self.streams, insecure=insecure)
        self._warn_of_overruled_url(found or flags.endpoints)
        return parse_endpoints(found) or self.reach(flags.endpoints)

    def _warn_of_overruled_url(self, endpoints: list[str]) -> None:
        """Warn if an ETCDCTL_* variable leads to other servers than PYKVD_URL does.

        Having both is no error, because `auth app` gives an application both.
        """
        url = self.environ.get(URL_VARIABLE)
        winner = next(filter(self.environ.get, _SERVER_VARIABLES), None)
        if not (url and winner and self.follows_url_variable) or "url" in self.given:
            return
        from pykvctl.connection import named_servers  # noqa: PLC0415  # slow to import

        ignored = named_servers.endpoints_of(url)
        if ignored and not named_servers.have_a_server_in_common(ignored, endpoints):
            self.warn(
                visible(
                    f"{URL_VARIABLE} names {','.join(ignored)}, but is ignored with its namespace: "
                    f"{winner} leads to {without_logins(endpoints)}"
                )
            )

    def reach(self, texts: Collection[str]) -> list[Endpoint]:
        """Parse endpoints that the user gave as addresses or as `pykvd.open` directories."""
        refuse_connect_urls(texts)
        return parse_endpoints([self._reach(text) for text in texts])

    def _reach(self, text: str) -> str:
        """Resolve a `pykvd.open` directory to its server's socket; return an address unchanged.

        The directory's server then runs until `close`.
        """
        if not (os.path.isdir(text) or os.path.isdir(text := os.path.expanduser(text))):
            return text
        from pykvctl.connection.directory import attach  # noqa: PLC0415  # seldom used

        attachment = attach(text, self.full_timeout_s)
        self._attachments.callback(attachment.close)
        self.attachment = attachment
        return attachment.endpoint

    @cached_property
    def router(self) -> "Router":
        """Chooses between `HTTPS_PROXY` and direct connections, for all clients of the command."""
        # Import late, so that printing the help does not load the client library.
        from pykvd.client.wire.proxy import Router  # noqa: PLC0415

        try:
            return Router(self.flags.proxy, self.environ, partial(self.log, "warn"))
        except ValueError as error:
            raise BadArgumentsError(f"--{error}") from None

    @cached_property
    def client(self) -> "Client":
        """A client that is ready to call; made at the first use."""
        return self._connect_to_own(login=True)

    @cached_property
    def anonymous_client(self) -> "Client":
        """A client that does not log in, because a login needs a leader."""
        return self._connect_to_own(login=False)

    @cached_property
    def credentials(self) -> tuple[str, str] | None:
        """The user's name and password; asks for the password if necessary."""
        return self._credentials(self.flags, "Password: ")

    def _connect_to_own(self, *, login: bool) -> "Client":
        for name in ("cert", "key", "cacert"):
            if self.given.get(name) == "":
                raise BadArgumentsError(f"empty string is passed to --{name} option")
        credentials = self.credentials if login else None
        assert self.printer is not None
        self._dialled = self.endpoints
        client = self._connect(self.endpoints, self.flags, credentials)
        if self.namespace:
            client.enter_namespace(self.namespace)
        return client

    def connect(self, endpoints: list[Endpoint], flags: GlobalFlags, *, prompt: str) -> "Client":
        """A client for another cluster, ready to call; `prompt` asks for its password."""
        return self._connect(endpoints, flags, self._credentials(flags, prompt))

    def _connect(
        self, endpoints: list[Endpoint], flags: GlobalFlags, credentials: tuple[str, str] | None
    ) -> "Client":
        # Import late, so that argument errors and the help do not wait for the client library.
        from pykvctl.connection.client import Client  # noqa: PLC0415

        if not endpoints:
            raise CommandError("etcdclient: no available endpoints", ExitCode.BAD_CONNECTION)
        client = Client(
            endpoints,
            flags,
            self.router,
            credentials,
            partial(self._log_failure, endpoints),
            self._tell_waiting,
        )
        self._clients.append(client)
        client.skip_silent(min(flags.dial_timeout, flags.command_timeout) / SECOND)
        try:
            client.authenticate(flags.dial_timeout / SECOND)
        except RequestError as error:
            raise CommandError(str(error), ExitCode.BAD_CONNECTION) from None
        return client

    def _credentials(self, flags: GlobalFlags, prompt: str) -> tuple[str, str] | None:
        """Name and password; None if either is empty, in which case no token is requested."""
        if not flags.user or flags.auth_jwt_token:
            return None
        name, has_password, password = flags.user.partition(":")
        if flags.password:
            name = flags.user
            password = flags.password
        elif not has_password:
            from pykvctl.terminal.prompt import read_password  # noqa: PLC0415  # slow to import

            password = read_password(self.streams, prompt)
        return (name, password) if name and password else None

    def log(
        self, level: str, message: str, *, logger: str = "", caller: str = "", **fields: object
    ) -> None:
        """Write a JSON log line to standard error; a terminal gets only problems, as plain text."""
        if not self.is_for_people:
            from pykvctl.terminal.logline import log_line  # noqa: PLC0415  # most runs log nothing

            line = log_line(level, message, logger=logger, caller=caller, **fields)
            self.streams.error_line(line)
        elif level in {"warn", "fatal"}:
            text = ": ".join([message, *map(str, fields.values())])
            self.streams.error_line(f"{'Warning' if level == 'warn' else 'Error'}: {visible(text)}")

    @property
    def is_for_people(self) -> bool:
        """Whether standard error is a terminal that gets plain text, and not etcdctl's log."""
        debug = self.given.get("debug") or self.environ.get("ETCDCTL_DEBUG")
        return self.streams.stderr.isatty() and not debug

    def warn(self, text: str) -> None:
        """Write a warning to standard error."""
        self.streams.error_line(f"Warning: {text}")

    def tell_people(self, text: str) -> None:
        """Warn on a terminal; scripts get only what etcdctl prints."""
        if self.is_for_people:
            self.warn(text)

    def hint_at_connection(self) -> None:
        """After a failure say why no server was reached, unless that was said while waiting."""
        reasons = {k: v for client in self._clients for k, v in client.unreachable().items()}
        if reasons and not self._has_told:
            for text in self._no_server_hints(reasons) or [f"no answer from {_listed(reasons)}"]:
                hint(self.streams, text)
            hint_about(self.streams, reasons.values())

    def _no_server_hints(self, reasons: dict[str, str]) -> list[str]:
        """On a terminal, what to do if nothing listens at any endpoint of the global flags."""
        if not (self.streams.stderr.isatty() and self._dialled):
            return []
        from pykvctl.connection.no_server import no_server_hints  # noqa: PLC0415  # seldom used

        return no_server_hints(self._dialled, reasons, self.router, self._how_to_name("HOST:PORT"))

    def hint_at_endpoints(self, whom: str, example: str = "URL") -> None:
        """Hint at the flag or variable with which the user can choose another endpoint."""
        hint(self.streams, f"name {whom}: {self._how_to_name(example)}")

    def _how_to_name(self, example: str) -> str:
        """Return advice on how to choose another endpoint: by --endpoints or ETCDCTL_ENDPOINTS.

        The flag is refused while its variable is set.
        """
        how = f"--endpoints={example}"
        if self.environ.get("ETCDCTL_ENDPOINTS"):
            how = f"put ETCDCTL_ENDPOINTS={example} before the command"
        if "url" in self.given:
            how += ", without --url"
        if self.flags.discovery_srv:
            how += ", without --discovery-srv"
        return visible(how)

    def name_full_prefixes(self) -> None:
        """After a write that was refused for lack of space, print the quotas that explain it."""
        for client in self._clients:
            if client.out_of_space:
                from pykvctl.connection.full_prefixes import full_prefixes  # noqa: PLC0415
                from pykvctl.output.quotas import describe  # noqa: PLC0415  # seldom used

                for quota in full_prefixes(client):
                    self.streams.error_line(f"No room in the quota of {describe(quota)}")

    def why_unanswered(self) -> "Leaderless | None":
        """After an unanswered call, describe the cluster if it has no leader.

        Asks the members once; None until another call fails.
        """
        client, self._unanswered = self._unanswered, None
        if client is None:
            return None
        deadline = time.monotonic() + DIAGNOSIS_S
        from pykvctl.connection.diagnosis import find_out  # noqa: PLC0415  # seldom used

        return find_out(client, deadline)

    def _log_failure(
        self, endpoints: list[Endpoint], method: str, peer: str, error: RequestError
    ) -> None:
        """Explain why a call failed, because its own error may only be a timeout."""
        addresses = ",".join(endpoint.address for endpoint in endpoints)
        if error.is_unanswered and self._clients:
            self._unanswered = self._clients[-1]
        if self.is_for_people:
            return
        self.log(
            "warn",
            "retrying of unary invoker failed",
            logger=self.logger,
            caller="pykvctl/connection/client.py",
            target=f"etcd-endpoints://{addresses}",
            peer=f"Peer{{Addr: {peer!r}}}" if peer else "Peer{Addr: <nil>}",
            method=method,
            attempt=0,
            error=error.grpc_text,
        )

    def _tell_waiting(self, reasons: dict[str, str]) -> None:
        self._has_told = True
        hints = self._no_server_hints(reasons)
        # If hints on starting or finding a server follow, list the unreachable servers without
        # their connection errors, because the hints give the reason in plainer words.
        servers = visible(", ".join(reasons)) if hints else _listed(reasons)
        self.streams.error_line(f"Still waiting for an answer from {servers}")
        for text in hints:
            hint(self.streams, text)
        hint_about(self.streams, reasons.values())

    def close(self) -> None:
        """Close all clients of the command, and detach from any `pykvd.open` directory."""
        for client in self._clients:
            client.close()
        self._attachments.close()


def _listed(reasons: dict[str, str]) -> str:
    return ", ".join(visible(f"{address} ({reason})") for address, reason in reasons.items())
