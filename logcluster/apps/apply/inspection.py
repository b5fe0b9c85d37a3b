"""Reads the `State` of a cluster, and notes what the caller may not see."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from logcluster.apps.apply.spec import Kind, Spec, State
from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.descriptions import ConfigValue
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import ClusterAuthorizationFailed, UnknownTopicOrPartition
from logcluster.model.principals import acl_principal_key, principal_key
from logcluster.model.rights import ANY, EVERYBODY, ROLE, USER, AclOperation, Permission, ResourceType
from logcluster.runtime.window import for_each

IsPassword = Callable[[str, str], Awaitable[bool]]
"""Given a user and a password, returns whether the cluster accepts them."""

REQUESTS_MAX: Final = 16
"""In flight at a time."""
DENIALS: Final = tuple(DENIAL_TYPES.values())


async def read_everything(admin: Admin) -> State:
    """Read all objects, for an export."""
    state = await _read_lists(admin, set(Kind))
    await _read_amqp(admin, state, with_bindings=True)
    await _read_topic_configs(admin, state, state.topics)
    await _read_queues(admin, state, state.amqp_topics)
    return state


async def read_state(admin: Admin, spec: Spec, is_password: IsPassword, *, prune: bool) -> State:
    """Read what is needed to plan the changes for a file."""
    state = await _read_lists(admin, spec.kinds.keys())
    if spec.kinds.keys() & {Kind.TOPICS, Kind.QUEUES, Kind.AMQP}:
        await _read_amqp(admin, state, with_bindings=Kind.AMQP in spec.kinds)
    names = [name for name in state.topics if name in spec.topics or (prune and name not in state.amqp_topics)]
    await _read_topic_configs(admin, state, names)
    if spec.kinds.keys() & {Kind.TOPICS, Kind.QUEUES}:  # policies protect their dead-letter topics
        await _read_queues(admin, state, spec.queues)
    passwords = {principal_key(name): user.password for name, user in spec.users.items()}
    for name, user in state.users.items():  # one at a time, or they would compete for the limit on failed logins
        password = passwords.get(principal_key(name))
        if password is not None and not (user.mechanisms and await is_password(name, password)):
            state.changed_passwords.add(name)
    return state


@contextmanager
def _noting_denial(state: State, kind: Kind, name: str | None = None) -> Iterator[None]:
    try:
        yield
    except DENIALS as error:
        state.denied[kind, name] = error
        state.incomplete.add(kind)


async def _read_lists(admin: Admin, kinds: Collection[Kind]) -> State:
    state = State(await admin.who_am_i())
    if Kind.TOPICS in kinds:
        state.topics = await admin.list_topics()
    if Kind.QUOTAS in kinds:
        with _noting_denial(state, Kind.QUOTAS):
            state.quotas = await admin.quotas()
    # These two also tell what the caller can see, and whether it keeps its permissions.
    with _noting_denial(state, Kind.USERS):
        state.users = {user.name: user for user in await admin.users()}
    with _noting_denial(state, Kind.ACLS):
        state.acls = await admin.acls()
    if Kind.TOPICS in kinds and not await _sees_all_topics(admin, state):
        state.incomplete.add(Kind.TOPICS)
    return state


async def _read_amqp(admin: Admin, state: State, *, with_bindings: bool) -> None:
    with _noting_denial(state, Kind.AMQP):
        state.amqp = listing = await admin.routing.definitions(with_bindings=with_bindings)
        state.amqp_topics = frozenset(queue.topic for queue in listing.queues if queue.owner is None)
        if listing.is_partial:
            state.incomplete.add(Kind.AMQP)


async def _sees_all_topics(admin: Admin, state: State) -> bool:
    caller = state.caller
    if caller.is_super or not caller.rights_apply:
        return True
    principals = {EVERYBODY, acl_principal_key(USER + caller.principal), *(ROLE + role for role in caller.roles)}
    may_be_denied = Kind.ACLS in state.incomplete or any(
        acl.permission is Permission.DENY
        and acl.resource_type is ResourceType.TOPIC
        and acl.operation in {AclOperation.DESCRIBE, AclOperation.ALL}
        and acl_principal_key(acl.principal) in principals
        for acl in state.acls
    )
    return not may_be_denied and (await admin.check_acl(AclOperation.DESCRIBE, ResourceType.TOPIC, ANY)).is_allowed


def _overrides(config: Mapping[str, ConfigValue], known: Collection[str]) -> dict[str, str]:
    """Settings that only a newer cluster knows are left alone."""
    return {key: entry.value for key, entry in config.items() if not entry.is_default and key in known}


async def _read_topic_configs(admin: Admin, state: State, names: Collection[str]) -> None:
    async def read(name: str) -> None:
        try:
            with _noting_denial(state, Kind.TOPICS, name):
                state.topic_configs[name] = _overrides(await admin.describe_config(name), CONFIG_KEYS)
        except UnknownTopicOrPartition:
            del state.topics[name]  # deleted since it was listed

    await for_each(list(names), read, count_max=REQUESTS_MAX)


async def _read_queues(admin: Admin, state: State, declared: Collection[str]) -> None:
    async def read(group: str) -> None:
        with _noting_denial(state, Kind.QUEUES, group):
            if config := _overrides(await admin.describe_group_config(group), GROUP_CONFIG_KEYS):
                state.queues[group] = config

    groups = set(declared)
    try:
        groups.update(await admin.queues.configured_groups())
    except ClusterAuthorizationFailed:
        state.incomplete.add(Kind.QUEUES)
        groups.update(queue.group for queue in await admin.queues.list())
    groups -= state.amqp_topics.difference(declared)
    await for_each(sorted(groups), read, count_max=REQUESTS_MAX)
    state.queues = dict(sorted(state.queues.items()))
