"""The options that every command takes, and the `Settings` that they make with the environment and the profile."""

from __future__ import annotations

import functools
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster.cli.help_layout import GLOBAL_PANEL
from logcluster.cli.profile_scope import is_local, needs_named_profile
from logcluster.cli.values import wait_ms
from logcluster.client.profiles.resolver import PROFILE_VARIABLE, resolve
from logcluster.client.profiles.settings import (
    BOOTSTRAP_DEFAULT,
    BOOTSTRAP_VARIABLE,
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
from logcluster.client.profiles.store import profiles_path, read_profiles
from logcluster.model.errors import LogClusterError

if TYPE_CHECKING:
    from logcluster.model.tls import Tls

TIMEOUT_DEFAULT: Final = "30s"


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


def complete_profiles(incomplete: str) -> list[tuple[str, str]]:
    """Complete the name of a profile, and describe each by its address."""
    try:
        profiles = read_profiles(profiles_path(os.environ))
    except LogClusterError:
        return []
    return sorted((name, one.bootstrap or "") for name, one in profiles.by_name.items() if name.startswith(incomplete))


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


def check_bootstrap(text: str) -> None:
    """Raises:
    typer.BadParameter: not a list of HOST:PORT.
    """
    try:
        checked_bootstrap(text)
    except ValueError as error:
        raise typer.BadParameter(f"--bootstrap: {error}; for example --bootstrap 127.0.0.1:7070") from error
