"""Behavior that all commands share: global options, error reports and exit codes.

`@command(...)` adds the global options to a function. They can appear before or after the subcommand, and the last
value applies. The decorator runs the function, which may be a coroutine. It turns a `LogClusterError` into an exit code
and a text or JSON report on standard error. Standard output carries only data.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import os
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from typer.models import ParameterInfo

from logcluster.cli.client_advice import client_warnings_for_commands, command_hint, command_message
from logcluster.cli.completion import BY_PARAMETER, complete_profiles
from logcluster.cli.failures import (
    CommandFailed as CommandFailed,
    ExitCode as ExitCode,
    exit_code_of as exit_code_of,
    failure_of,
    flush_or_silence,
    is_closed_pipe,
    silence,
)
from logcluster.cli.help_layout import GLOBAL_PANEL, Command, Group
from logcluster.cli.profile_scope import is_local, needs_named_profile
from logcluster.cli.terminal import echo, echo_error, echo_json
from logcluster.cli.values import wait_ms
from logcluster.client.profiles.resolver import PROFILE_VARIABLE, name_profile, resolve
from logcluster.client.profiles.settings import (
    BOOTSTRAP_DEFAULT as BOOTSTRAP_DEFAULT,
    BOOTSTRAP_VARIABLE as BOOTSTRAP_VARIABLE,
    PASSWORD_VARIABLE,
    REGISTRY_URL_VARIABLE,
    TLS_CA_VARIABLE,
    TLS_CERT_VARIABLE,
    TLS_KEY_VARIABLE,
    TOKEN_VARIABLE,
    USER_VARIABLE,
    VARIABLES,
    ConnectionSettings,
    checked_bootstrap,
    checked_registry_url,
)
from logcluster.model.errors import BackupStoreFailed, LogClusterError

if TYPE_CHECKING:
    from logcluster.model.tls import Tls

TIMEOUT_DEFAULT: Final = "30s"
EXAMPLE_HEADING: Final = "\n\n\b\nExample:\n"
"""Separates a command's description from its examples. The backspace tells Typer not to rewrap them."""


class OutputFormat(StrEnum):
    """The value of `--output`."""

    TABLE = "table"
    JSON = "json"


@dataclass(frozen=True, slots=True)
class Settings:
    """The global options, with environment variables, the profile and defaults applied."""

    bootstrap: str = BOOTSTRAP_DEFAULT
    has_bootstrap: bool = False
    """Whether the address comes from an option, the environment, a profile or a node's configuration."""
    output: OutputFormat = OutputFormat.TABLE
    timeout_ms: int = 30_000
    has_timeout: bool = False
    has_tls: bool = False
    """Whether to connect with TLS, using the files below."""
    tls_option: bool | None = None
    """True for `--tls`, False for `--no-tls`, and None if the command line has neither."""
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    user: str | None = None
    password_file: str | None = None
    """The file with the user's password. If None, the command prompts for it."""
    token_file: str | None = None
    """The file with a bearer token, used instead of a user."""
    is_anonymous: bool = False
    """Whether --anonymous was given."""
    is_tls_refused: bool = False
    """Whether --no-tls was given."""
    has_own_certificate: bool = False
    """Whether --tls-cert was given. A certificate from the environment may be the local node's."""
    registry_url: str | None = None
    """The schema registry that was configured. `connection.registry_url_of` also finds that of a dev cluster."""
    profile: str | None = None
    """The name of the profile that applies."""
    options: ConnectionSettings = field(default=ConnectionSettings(), compare=False)
    """What the command line itself says about the connection."""

    @property
    def tls(self) -> Tls | None:
        """For `logcluster.connect`; None: plain text.

        Raises:
            InvalidConfig: a certificate without its key, or a key without its certificate.
        """
        if not self.has_tls:
            return None
        from logcluster.model.tls import Tls

        return Tls(ca_file=self.tls_ca, cert_file=self.tls_cert, key_file=self.tls_key)

    @property
    def is_json(self) -> bool:
        return self.output is OutputFormat.JSON


_global_option = functools.partial(typer.Option, rich_help_panel=GLOBAL_PANEL)

BootstrapOption = Annotated[
    str | None,
    _global_option(
        "--bootstrap",
        metavar="HOST:PORT",
        help=f"Broker addresses (gRPC), separated by commas. "
        f"[env var: {BOOTSTRAP_VARIABLE}; default: {BOOTSTRAP_DEFAULT}]",
    ),
]
ProfileOption = Annotated[
    str | None,
    _global_option(
        "--profile",
        metavar="NAME",
        autocompletion=complete_profiles,
        help=f"Profile to connect with. [env var: {PROFILE_VARIABLE}; default: the current profile]",
    ),
]
RegistryUrlOption = Annotated[
    str | None,
    _global_option(
        "--registry-url",
        metavar="URL",
        help=f"URL of the schema registry. [env var: {REGISTRY_URL_VARIABLE}; default: that of the local cluster]",
    ),
]
OutputOption = Annotated[OutputFormat | None, _global_option("-o", "--output", help="Output format. [default: table]")]
TimeoutOption = Annotated[
    str | None,
    _global_option(
        "--timeout",
        metavar="DURATION",
        help=(
            "Time limit for the command, such as 500ms, 10s or 2m. Some commands state another meaning or default in "
            f"their help. [default: {TIMEOUT_DEFAULT}]"
        ),
    ),
]
TlsOption = Annotated[
    bool | None,
    _global_option(
        "--tls/--no-tls",
        help=(
            "Connect with or without TLS. Without --tls-ca, the system's CAs are trusted. [default: TLS if "
            f"{TLS_CA_VARIABLE} is set]"
        ),
    ),
]
TlsCaOption = Annotated[
    str | None,
    _global_option(
        "--tls-ca",
        metavar="FILE",
        help=f"CA certificates that verify the brokers. Enables TLS. [env var: {TLS_CA_VARIABLE}]",
    ),
]
TlsCertOption = Annotated[
    str | None,
    _global_option(
        "--tls-cert",
        metavar="FILE",
        help=f"Client certificate for mutual TLS. Requires --tls-key. [env var: {TLS_CERT_VARIABLE}]",
    ),
]
TlsKeyOption = Annotated[
    str | None,
    _global_option(
        "--tls-key", metavar="FILE", help=f"Private key of the client certificate. [env var: {TLS_KEY_VARIABLE}]"
    ),
]
UserOption = Annotated[
    str | None,
    _global_option(
        "--user",
        metavar="NAME",
        help=(
            f"User to authenticate as. Prompts for the password unless --password-file is given. "
            f"[env var: {USER_VARIABLE}]"
        ),
    ),
]
PasswordFileOption = Annotated[
    str | None,
    _global_option(
        "--password-file",
        metavar="FILE",
        help=f"File with the password on its first line. [env var: {PASSWORD_VARIABLE}]",
    ),
]
TokenFileOption = Annotated[
    str | None,
    _global_option(
        "--token-file",
        metavar="FILE",
        help=f"File with a bearer token; replaces --user. [env var: {TOKEN_VARIABLE}]",
    ),
]
AnonymousOption = Annotated[
    bool | None,
    _global_option(
        "--anonymous", help="Do not use the user, token or cluster secret that variables or the profile specify."
    ),
]
GLOBAL_OPTIONS: Final[tuple[tuple[str, Any], ...]] = (
    ("bootstrap", BootstrapOption),
    ("profile", ProfileOption),
    ("output", OutputOption),
    ("timeout", TimeoutOption),
    ("tls", TlsOption),
    ("tls_ca", TlsCaOption),
    ("tls_cert", TlsCertOption),
    ("tls_key", TlsKeyOption),
    ("user", UserOption),
    ("password_file", PasswordFileOption),
    ("token_file", TokenFileOption),
    ("anonymous", AnonymousOption),
    ("registry_url", RegistryUrlOption),
)


def initial_settings() -> Settings:
    """Defaults and environment; an empty variable counts as absent."""
    return _with_connection(Settings(), ConnectionSettings.from_environment(os.environ))


def with_options(
    settings: Settings,
    *,
    profile: str | None = None,
    output: OutputFormat | None = None,
    timeout: str | None = None,
    **others: Any,
) -> Settings:
    """Return `settings` updated with the options that were given. Later options replace earlier ones.

    Args:
        others: The options for the addresses, TLS and credentials.

    Raises:
        typer.BadParameter: An option has an invalid value, or two contradict each other.
    """
    given = _connection_options(**others)
    before = {name: getattr(settings, name) for name in VARIABLES}
    before |= {"bootstrap": settings.bootstrap if settings.has_bootstrap else None, "tls": settings.has_tls}
    settings = _with_connection(settings, ConnectionSettings(**before).overridden_by(given))
    settings = replace(
        settings,
        options=settings.options.overridden_by(given),
        profile=settings.profile if profile is None else profile,
        is_anonymous=settings.is_anonymous or given.is_anonymous,
        is_tls_refused=settings.is_tls_refused if given.tls is None else not given.tls,
        has_own_certificate=settings.has_own_certificate or given.tls_cert is not None,
        tls_option=settings.tls_option if others.get("tls") is None else others["tls"],
    )
    if output is not None:
        settings = replace(settings, output=output)
    if timeout is not None:
        settings = replace(settings, timeout_ms=wait_ms(timeout), has_timeout=True)
    return settings


def _connection_options(*, anonymous: bool | None = None, **values: Any) -> ConnectionSettings:
    given = ConnectionSettings(**values, is_anonymous=bool(anonymous))
    if anonymous and (given.user, given.password_file, given.token_file) != (None, None, None):
        raise typer.BadParameter("--anonymous cannot be combined with --user, --password-file or --token-file")
    if given.token_file is not None and (given.user, given.password_file) != (None, None):
        raise typer.BadParameter("--token-file cannot be combined with --user or --password-file")
    if given.bootstrap is not None:
        check_bootstrap(given.bootstrap)
    if given.tls is None and (given.tls_ca, given.tls_cert, given.tls_key) != (None, None, None):
        given = replace(given, tls=True)
    if given.registry_url is not None:
        try:
            given = replace(given, registry_url=checked_registry_url(given.registry_url))
        except ValueError as error:
            raise typer.BadParameter(f"--registry-url: {error}") from None
    return given


def _with_connection(settings: Settings, found: ConnectionSettings) -> Settings:
    values = {name: getattr(found, name) for name in VARIABLES}
    values["bootstrap"] = found.bootstrap or BOOTSTRAP_DEFAULT
    return replace(settings, **values, has_bootstrap=found.bootstrap is not None, has_tls=bool(found.tls))


def with_profile(settings: Settings, path: Sequence[str], values: Mapping[str, object]) -> Settings:
    """Apply the profile beneath the options and variables, if the command uses one.

    Args:
        path: The words that name the command.
        values: The command's own arguments and options.

    Raises:
        NotFound: The profile does not exist.
        InvalidConfig: The profiles file is invalid, or an address is not the profile's.
    """
    if is_local(path) or (settings.profile is None and needs_named_profile(path, values)):
        return settings
    found, name = resolve(settings.options, os.environ, profile=settings.profile)
    if name is None:
        return replace(settings, registry_url=found.registry_url)
    return replace(_with_connection(settings, found), profile=name)


def for_other_cluster(settings: Settings, *, bootstrap: str | None, profile: str | None) -> Settings:
    """Return the settings for a command's second cluster, which never receives the credentials of the first.

    Raises:
        NotFound: The profile does not exist.
        InvalidConfig: The profiles file is invalid, or the address is not the profile's.
    """
    environment = {name: value for name, value in os.environ.items() if name not in VARIABLES.values()}
    found, name = resolve(ConnectionSettings(bootstrap=bootstrap), environment, profile=profile)
    base = Settings(timeout_ms=settings.timeout_ms, has_timeout=settings.has_timeout, is_anonymous=name is None)
    return replace(_with_connection(base, found), profile=name)


def command_path(context: Any) -> list[str]:
    """Return the words that name the running command, without the program's name."""
    return [] if context.parent is None else [*command_path(context.parent), context.info_name]


def new_group(summary: str) -> typer.Typer:
    """A group of commands; it takes the global options, too, for `logcluster topic -o json ls`."""
    group = typer.Typer(cls=Group, help=summary, no_args_is_help=True, rich_markup_mode=None)

    group.callback()(taking_global_options())
    return group


def taking_global_options(also: dict[str, Any] | None = None) -> Callable[..., None]:
    """A callback that puts the global options into the context, and takes no notice of the options in `also`."""

    def take(context: typer.Context, **values: Any) -> None:
        for name in also or ():
            values.pop(name)
        base = context.obj if isinstance(context.obj, Settings) else initial_settings()
        context.obj = with_options(base, **values)

    keyword = inspect.Parameter.KEYWORD_ONLY
    parameters = [inspect.Parameter("context", keyword, annotation=typer.Context), *global_parameters()]
    parameters += [
        inspect.Parameter(name, keyword, default=False, annotation=annotation)
        for name, annotation in (also or {}).items()
    ]
    take.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    take.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return take


def global_parameters() -> list[inspect.Parameter]:
    """What typer reads the global options from."""
    return [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation)
        for name, annotation in GLOBAL_OPTIONS
    ]


def check_bootstrap(text: str) -> None:
    """Raises:
    typer.BadParameter: not a list of HOST:PORT.
    """
    try:
        checked_bootstrap(text)
    except ValueError as error:
        raise typer.BadParameter(f"--bootstrap: {error}; for example --bootstrap 127.0.0.1:7070") from error


CommandFunction = Callable[..., object]


def command(group: typer.Typer, name: str, *, example: str) -> Callable[[CommandFunction], CommandFunction]:
    """Register a function, whose first parameter takes the `Settings`, as a command of `group`.

    Args:
        example: one or more command lines, shown under Example in the help.
    """

    def register(function: CommandFunction) -> CommandFunction:
        signature = inspect.signature(function, eval_str=True)  # noqa: TID251
        own = list(signature.parameters.values())[1:]
        for parameter in own:
            _complete_by_name(parameter)

        @functools.wraps(function)
        def wrapper(**values: Any) -> None:
            context: typer.Context = values.pop("context")
            base = context.obj if isinstance(context.obj, Settings) else initial_settings()
            settings = with_options(base, **{name: values.pop(name) for name, _ in GLOBAL_OPTIONS})
            try:
                settings = with_profile(settings, command_path(context), values)
            except LogClusterError as error:
                report_error(settings, error)
                raise typer.Exit(exit_code_of(error)) from error
            run_reporting(settings, functools.partial(function, settings, **values))

        keyword = inspect.Parameter.KEYWORD_ONLY
        parameters = [inspect.Parameter("context", keyword, annotation=typer.Context)]
        parameters += [parameter.replace(kind=keyword) for parameter in own]
        parameters += global_parameters()
        wrapper.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        group.command(name, cls=Command, help=_help_text(function, example))(wrapper)
        return function

    return register


def _complete_by_name(parameter: inspect.Parameter) -> None:
    """Choose a completion by the parameter's name, such as `topic`, unless the parameter has its own."""
    for information in getattr(parameter.annotation, "__metadata__", ()):
        if isinstance(information, ParameterInfo) and information.autocompletion is None:
            information.autocompletion = BY_PARAMETER.get(parameter.name)


def _help_text(function: CommandFunction, example: str) -> str:
    lines = "\n".join(f"  {line}" for line in example.strip().splitlines())
    return f"{inspect.getdoc(function) or ''}{EXAMPLE_HEADING}{lines}"


def run_reporting(settings: Settings, work: Callable[[], object]) -> None:
    """Run a command's work; an error of the tree, or of files and output, is reported and becomes the exit code.

    Raises:
        typer.Exit: the work failed.
    """
    try:
        with client_warnings_for_commands():
            result = work()
            if inspect.iscoroutine(result):
                run_coroutine(result)
        if sys.stdout is not None:
            sys.stdout.flush()
    except LogClusterError as error:
        report_error(settings, error)
        raise typer.Exit(exit_code_of(error)) from error
    except OSError as error:
        exit_code = report_os_error(settings, error)
        if exit_code is not ExitCode.OK:
            raise typer.Exit(exit_code) from error
    except KeyboardInterrupt:
        raise typer.Exit(ExitCode.INTERRUPTED) from None
    except typer.Abort as error:
        if not isinstance(error.__context__, KeyboardInterrupt):
            raise  # the end of the input at a prompt
        echo(err=True)  # the shell's prompt begins on a line of its own
        raise typer.Exit(ExitCode.INTERRUPTED) from None


def report_os_error(settings: Settings, error: OSError) -> ExitCode:
    """Report a file or output error and return the exit code. A closed output pipe (`| head`) is not an error."""
    if isinstance(error, BrokenPipeError) and is_closed_pipe(sys.stdout):
        silence(sys.stdout)
        return ExitCode.OK
    failure = failure_of(error)
    report_error(settings, failure)
    flush_or_silence(sys.stdout)
    return failure.exit_code


def run_coroutine(work: Coroutine[Any, Any, object]) -> None:
    """Run an asynchronous command to its end."""
    asyncio.run(work)


def report_error(settings: Settings, error: LogClusterError) -> None:
    """Print an error and its hint to standard error. A failure to print is ignored, to preserve the exit code."""
    name_profile(error, settings.profile)
    try:
        _print_error(settings, error)
    except OSError:
        silence(sys.stderr)


def _print_error(settings: Settings, error: LogClusterError) -> None:
    message, hint = command_message(error.message), command_hint(error.hint)
    if settings.is_json:
        document = {
            "error": {
                "name": type(error).__name__,
                "code": error.code,
                "message": message,
                "hint": hint,
                "retriable": error.retriable,
                "definite": error.definite,
                "facts": {name: str(value) for name, value in error.facts.items()},
            }
        }
        echo_json(document, err=True)
        return
    is_own = isinstance(error, CommandFailed)
    # Neither a wait that has timed out nor a node that had to stop leaves a request in doubt.
    is_request = (
        not is_own
        and not isinstance(error, BackupStoreFailed)
        and error.facts.keys().isdisjoint({"waiting_for", "stopped_node_id"})
    )
    echo_error(
        message if is_own else f"{message} ({type(error).__name__}, code {error.code})",
        remark="it is not known whether the request was applied" if is_request and not error.definite else "",
        hint=hint,
    )
