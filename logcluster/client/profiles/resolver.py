"""Combines options, variables and a profile, in that order of precedence, for commands and for `connect`.

Invariant: nothing from a profile applies to an address that is not the profile's.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.client.profiles.settings import (
    REGISTRY_URL_DEFAULT,
    REGISTRY_URL_VARIABLE,
    ConnectionSettings,
    addresses_in,
    checked_registry_url,
)
from logcluster.client.profiles.store import is_present, profiles_path, read_profiles, with_absolute_paths
from logcluster.model.error_reasons import NO_CREDENTIALS
from logcluster.model.errors import (
    AuthenticationFailed,
    BrokerNotAvailable,
    ClusterAuthorizationFailed,
    InvalidConfig,
    LogClusterError,
    NotFound,
)

if TYPE_CHECKING:
    from logcluster.client.profiles.document import Profiles

PROFILE_VARIABLE: Final = "LOGCLUSTER_PROFILE"
NODE_VARIABLES: Final = ("LOGCLUSTER_CONFIG", "LOGCLUSTER_SECURITY_SECRET_FILE")
"""Either marks the environment of a node, where the default cluster is the node's own."""
_IGNORED_LOGIN: Final = (
    "the current profile's login is ignored if an address is given, also by LOGCLUSTER_BOOTSTRAP, and an address in "
    "`connect` ignores LOGCLUSTER_USER too"
)


class Resolved(NamedTuple):
    """The settings to connect with."""

    settings: ConnectionSettings
    profile: str | None
    """The name of the profile that they are based on."""


def resolve(given: ConnectionSettings, environment: Mapping[str, str], *, profile: str | None = None) -> Resolved:
    """Return the settings that result from options or arguments, the environment and the profiles file.

    Args:
        given: The options or arguments.
        profile: The profile that an option or argument names.

    Raises:
        NotFound: The chosen profile does not exist.
        InvalidConfig: The file or a variable is invalid, or a given address is not the profile's.
    """
    variables = ConnectionSettings.from_environment(environment)
    is_addressed = given.bootstrap is not None or variables.bootstrap is not None
    found = None if profile is None and is_addressed else _chosen_profile(profile, environment)
    if found is None:
        return Resolved(_with_checked_url(variables.overridden_by(given)), None)
    stored, name = found
    own = addresses_in(stored.bootstrap)
    if given.bootstrap is not None and not addresses_in(given.bootstrap) <= own:
        raise InvalidConfig(
            f"{given.bootstrap} is not an address of profile {name}, which connects to {','.join(sorted(own))}",
            hint="give either the address or the profile",
        )
    if variables.bootstrap is not None and not addresses_in(variables.bootstrap) <= own:
        variables = ConnectionSettings()  # they describe another cluster, and the named profile is the explicit choice
    stronger = _with_checked_url(variables.overridden_by(given))
    settings = stored.overridden_by(variables).overridden_by(replace(given, registry_url=stronger.registry_url))
    has_own_secret = stronger.password_file is None and stronger.token_file is None
    own_url = stored.registry_url or (REGISTRY_URL_DEFAULT if stored.bootstrap is None else None)
    if (
        has_own_secret
        and (settings.password_file or settings.token_file)
        and stronger.registry_url not in {None, own_url}
    ):
        raise InvalidConfig(
            f"{settings.registry_url} is not the schema registry of profile {name}, and would receive its credentials",
            hint=(
                f"run `logcluster profile set {name} --registry-url {settings.registry_url}`, or give a password "
                "or token together with the URL"
            ),
        )
    return Resolved(settings, name)


def _with_checked_url(settings: ConnectionSettings) -> ConnectionSettings:
    """Options and arguments are checked earlier, so an invalid URL comes from the variable."""
    if settings.registry_url is None:
        return settings
    try:
        return replace(settings, registry_url=checked_registry_url(settings.registry_url))
    except ValueError as error:
        raise InvalidConfig(f"{REGISTRY_URL_VARIABLE}: {error}", hint="correct or unset the variable") from None


def _chosen_profile(name: str | None, environment: Mapping[str, str]) -> tuple[ConnectionSettings, str] | None:
    path, origin = profiles_path(environment), ""
    if name is None and environment.get(PROFILE_VARIABLE):
        name, origin = environment[PROFILE_VARIABLE], f", which {PROFILE_VARIABLE} names,"
    if name is None and (any(environment.get(variable) for variable in NODE_VARIABLES) or not is_present(path)):
        return None
    profiles = read_profiles(path)
    if name is None:
        name, origin = profiles.current, ", which is the current one,"
    if name is None:
        return None
    if path is None or name not in profiles.by_name:
        raise unknown_profile(name, profiles, path, origin=origin)
    return with_absolute_paths(profiles.by_name[name], path.parent), name


def unknown_profile(name: str, profiles: Profiles, path: Path | None, *, origin: str = "") -> NotFound:
    """Create the error for a profile that the file does not have."""
    return NotFound(
        f"profile {name!r}{origin} does not exist{f' in {path}' if path else ''}",
        hint=(
            f"choose one of {', '.join(profiles.by_name)}"
            if profiles.by_name
            else "create it with `logcluster profile create NAME --bootstrap HOST:PORT`"
        ),
    )


def name_profile(error: LogClusterError, profile: str | None) -> None:
    """Add the profile to the message of an error that its address, credentials or TLS files may have caused.

    Without a profile, explain why a login that the user has configured may not have been sent.
    """
    if profile is None and error.facts.get("reason") == NO_CREDENTIALS and _IGNORED_LOGIN not in error.hint:
        error.hint += f"; {_IGNORED_LOGIN}"
    kinds = BrokerNotAvailable | AuthenticationFailed | ClusterAuthorizationFailed
    if profile is not None and isinstance(error, kinds) and "profile" not in error.facts:
        error.message += f"; using profile {profile}"
        error.args = (error.message,)
        error.facts["profile"] = profile
