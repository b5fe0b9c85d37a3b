"""Runs the checks of `logcluster doctor`: first each bootstrap address, then the cluster that they describe.

A check that fails or times out is an ordinary result, and the remaining checks still run.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from logcluster.apps.overview.backlog_checks import QUESTIONS, Question, not_answered
from logcluster.apps.overview.balance_checks import balance
from logcluster.apps.overview.cluster_checks import (
    NOT_CHECKED,
    RECHECK_MS,
    Check,
    Status,
    advertised_host,
    broker_states,
    cluster_ids,
    failed,
    host_setting,
    machines,
    moves,
    needs_min_in_sync,
    not_checked,
    partitions,
    passed,
    quorum,
    shared_external_addresses,
    transactions,
    voters_apart,
    warned,
)
from logcluster.apps.overview.coordinators import qualify_partial
from logcluster.apps.overview.refresh import is_denial
from logcluster.apps.overview.tiered_leaders import describe_leaders
from logcluster.cli.admin.acl_text import Resource
from logcluster.cli.doctor.access import (
    LOGIN,
    RIGHTS,
    ask_rights,
    ask_who,
    is_refusal,
    login,
    next_step,
    rights,
)
from logcluster.cli.doctor.network import Carrier, Network, reason_of
from logcluster.cli.global_options import Settings
from logcluster.model.errors import BrokerNotAvailable, LogClusterError
from logcluster.model.external import no_external_address
from logcluster.model.ids import Endpoint
from logcluster.model.text import count_text
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import QuorumFacts
    from logcluster.client.admin.transactions import TransactionFacts
    from logcluster.client.metadata_cache import Answer, BrokerFacts, TopicFacts
    from logcluster.runtime.clock import Clock

Result = TypeVar("Result")
OF_THE_CLUSTER: Final = (
    "quorum-leader",
    "broker-state",
    "partitions",
    "transactions",
    *(one.name for one in QUESTIONS),
)


class _Problem(NamedTuple):
    """Why a request failed. Checks decide by the error and show the text."""

    error: Exception | None = None
    text: str = ""


class Examination:
    """One run of all checks against a cluster.

    Args:
        timeout_ms: The time limit of each check.
        settings: The global options, which include the caller's credentials.
        resources: The topics and groups on which to check the caller's permissions.
    """

    def __init__(
        self, network: Network, clock: Clock, *, timeout_ms: int, settings: Settings, resources: Sequence[Resource] = ()
    ) -> None:
        self._network = network
        self._clock = clock
        self._settings = settings
        self._resources = resources
        self._timeout_ms = timeout_ms
        self._answers: dict[Endpoint, Answer] = {}
        self._cluster_ids: dict[str, str] = {}
        self._is_far = False
        self._is_refused = False
        self._is_restricted = False
        self._are_warnings_denied = False

    async def run(self, bootstrap: str) -> list[Check]:
        """All checks, in the order in which they should be read."""
        results: list[Check] = []
        endpoints: list[Endpoint] = []
        for text in bootstrap.split(","):
            try:
                endpoints.append(Endpoint.parse(text))
            except ValueError as error:
                step = "set --bootstrap or LOGCLUSTER_BOOTSTRAP to one or more HOST:PORT addresses, separated by commas"
                results.append(failed("bootstrap-address", text.strip(), str(error), step))
        if endpoints and not results:
            results.append(passed("bootstrap-address", "", bootstrap))
        results += await self._all([self._bootstrap(endpoint) for endpoint in dict.fromkeys(endpoints)])
        answers = sorted(self._answers.items(), key=lambda item: item[1].metadata_offset, reverse=True)
        if not answers:
            why = "access was denied" if self._is_refused else "no broker responded"
            return [*results, *(not_checked(name, why) for name in ("advertised", "cluster-id", *OF_THE_CLUSTER))]
        asked, newest = [endpoint for endpoint, _ in answers], answers[0][1]
        brokers = sorted(newest.brokers, key=lambda broker: broker.broker_id)
        results += await self._access(asked[0])
        results += await self._all([self._advertised(broker) for broker in brokers])
        results += shared_external_addresses(brokers)
        results.append(cluster_ids(self._cluster_ids))
        results += await self._quorum(asked, brokers)
        results += broker_states(brokers)
        results += await self._all([self._resources_of(one) for one in brokers if one.http_port and one.is_active])
        results += await self._all([self._warnings_of(one) for one in brokers if one.host and one.is_active])
        visible = await self._partitions(asked, newest.topics)
        if self._are_warnings_denied and any(topic.is_tiered for topic in newest.topics):
            visible += await self._tiering(asked[0], newest.topics)
        visible.append(machines(brokers, newest.topics))
        if any(partition.move for topic in newest.topics for partition in topic.partitions):
            visible.append(await self._moves(asked[0]))
        visible += await self._balancing(asked[0])
        if read_only_count := sum(topic.is_read_only for topic in newest.topics):
            visible.append(await self._standby(asked[0], read_only_count))
        visible.append(await self._transactions(brokers))
        visible += await self._all([self._work(asked[0], question) for question in QUESTIONS])
        return results + [self._qualified(check) for check in qualify_partial(visible, newest.topics)]

    def _qualified(self, check: Check) -> Check:
        """Brokers omit the topics, groups and transactions that the caller may not describe."""
        if self._is_restricted and check.status is Status.OK:
            return replace(check, found=f"{check.found} (covers only what you may describe)")
        return check

    async def _all(self, work: Sequence[Coroutine[Any, Any, list[Check]]]) -> list[Check]:
        async with TaskScope("doctor") as scope:
            tasks = [scope.spawn(part, name="check") for part in work]
            return [check for task in tasks for check in await task]

    async def _try(self, work: Awaitable[Result]) -> tuple[Result | None, _Problem]:
        """The result, or why there is none."""
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                return await work, _Problem()
        except (OSError, TimeoutError, UnicodeError, LogClusterError) as error:
            return None, _Problem(error, reason_of(error, self._timeout_ms))

    async def _first(
        self, asked: Sequence[Endpoint], ask: Callable[[Endpoint], Awaitable[Result]]
    ) -> tuple[Result | None, _Problem]:
        """Return the first successful response of several brokers, or the last error."""
        problem = _Problem()
        for endpoint in asked:
            found, problem = await self._try(ask(endpoint))
            if problem.error is None:
                return found, problem
        return None, problem

    async def _bootstrap(self, endpoint: Endpoint) -> list[Check]:
        subject = str(endpoint)
        addresses, problem = await self._try(self._network.resolve(endpoint.host))
        if addresses is None:
            step = f"correct the name, or make sure that this machine can resolve {endpoint.host}"
            results = [failed("bootstrap-dns", subject, problem.text, step)]
        else:
            self._is_far = self._is_far or not any(is_local(address) for address in addresses)
            results = [passed("bootstrap-dns", subject, ", ".join(addresses))]
        results.append(await self._tcp("bootstrap-tcp", subject, endpoint))
        answer, problem = await self._try(self._network.metadata(endpoint))
        if answer is None:
            self._is_refused = self._is_refused or is_refusal(problem.error)
            step = "check that this is the gRPC port of a running broker; then run `logcluster node status` there"
            return [*results, failed("bootstrap-grpc", subject, problem.text, self._next_step(problem, step))]
        self._answers[endpoint] = answer
        self._cluster_ids[subject] = answer.cluster_id
        return [
            *results,
            passed("bootstrap-grpc", subject, f"responds, reports {count_text(len(answer.brokers), 'broker')}"),
        ]

    async def _tcp(self, name: str, subject: str, endpoint: Endpoint) -> Check:
        _, problem = await self._try(self._network.connect(endpoint))
        if problem.error is None:
            return passed(name, subject, "connected")
        step = f"start the broker at {endpoint}, or check the port, firewall and network policy"
        return failed(name, subject, problem.text, step)

    async def _advertised(self, broker: BrokerFacts) -> list[Check]:
        subject = f"broker {broker.broker_id}"
        if broker.is_external and not broker.host:
            error = no_external_address(BrokerNotAvailable, broker.broker_id)
            return [
                failed("advertised", subject, "has no external address, so outside clients cannot use it", error.hint)
            ]
        addresses, problem = await self._try(self._network.resolve(broker.host))
        if addresses is None:
            step = f"set {host_setting(broker)} of broker {broker.broker_id} to a name that its clients can resolve"
            results = [failed("advertised-dns", subject, f"{broker.host} {problem.text}", step)]
        else:
            results = [advertised_host(subject, broker, addresses, is_far=self._is_far)]
        results.append(await self._port(broker, "grpc", broker.grpc_endpoint))
        results.append(await self._port(broker, "lane", broker.lane_endpoint))
        return results

    async def _port(self, broker: BrokerFacts, carrier: Carrier, endpoint: Endpoint) -> Check:
        """Check that an advertised address belongs to the broker that advertises it."""
        name, subject = f"advertised-{carrier}", f"broker {broker.broker_id}"
        port_setting = f"external.advertised_{carrier}_port" if broker.is_external else f"{carrier}_port"
        step = (
            f"start broker {broker.broker_id} if it is down; otherwise make {endpoint} reachable from here, or correct "
            f"its {host_setting(broker)} and {port_setting}"
        )
        _, problem = await self._try(self._network.connect(endpoint))
        if problem.error is not None:
            return failed(name, subject, f"{endpoint}: {problem.text}", step)
        found, problem = await self._try(self._network.identity(endpoint, carrier))
        if found is None and is_denial(problem.error):
            return passed(
                name, subject, f"{endpoint} responds; verifying its node id requires describe permission on the cluster"
            )
        if found is None:
            found_out = f"{endpoint} accepts connections, but the request failed: {problem.text}"
            return failed(name, subject, found_out, self._next_step(problem, step))
        node_id, cluster_id = found
        if node_id != broker.broker_id:
            return failed(name, subject, f"{endpoint} belongs to a different node, {node_id}", step)
        self._cluster_ids[subject] = cluster_id
        return passed(name, subject, f"{endpoint} responds")

    async def _resources_of(self, broker: BrokerFacts) -> list[Check]:
        """Report only faults. The HTTP port may be closed to this machine or this user on purpose."""
        from logcluster.apps.overview.health import broker_resources
        from logcluster.apps.overview.scraped_metrics import parse_metrics
        from logcluster.apps.overview.snapshot import BrokerSnapshot
        from logcluster.apps.overview.view import broker_row

        text, _ = await self._try(self._network.metrics(broker))
        if text is None:
            return []
        row = broker_row(None, BrokerSnapshot(facts=broker, at_ms=0, metrics=parse_metrics(text)))
        return broker_resources(row, is_known_full=broker.is_disk_full)

    async def _warnings_of(self, broker: BrokerFacts) -> list[Check]:
        """Report the problems that a broker knows of. Other checks report a broker that does not respond."""
        return await self._reported_by(f"broker {broker.broker_id}", broker.grpc_endpoint, "grpc")

    async def _reported_by(self, subject: str, endpoint: Endpoint, carrier: Carrier) -> list[Check]:
        status, problem = await self._try(self._network.status(endpoint, carrier))
        if status is None:
            self._are_warnings_denied |= is_denial(problem.error)
            return []
        return [
            *(failed(one.check, subject, one.message, one.hint) for one in status.warnings),
            *(warned(one.check, subject, one.message, one.hint) for one in status.notices),
        ]

    async def _tiering(self, endpoint: Endpoint, topics: Sequence[TopicFacts]) -> list[Check]:
        """Ask the partitions' leaders, for a caller who may not see the brokers' warnings."""
        ask = partial(describe_leaders, topics=topics, wait_ms=self._timeout_ms // 2)
        found, problem = await self._try(self._network.ask(endpoint, ask))
        if found is None:
            return [not_checked("tiering", problem.text)]
        results = [not_checked("tiering", f"broker {broker_id}: {why}") for broker_id, why in found.failures.items()]
        results += [
            failed(f"tiering-{one.kind}", f"{replica.topic}-{replica.partition}", one.message, one.hint)
            for replica in found.replicas.values()
            for one in (replica.remote.problems if replica.remote else ())
        ]
        return results or [passed("tiering", "", "the leaders know of no problem with the object store")]

    async def _quorum(self, asked: Sequence[Endpoint], brokers: Sequence[BrokerFacts]) -> list[Check]:
        first, problem = await self._first(asked, self._network.quorum)
        if first is None and is_denial(problem.error):
            return [warned("quorum-leader", "", f"{NOT_CHECKED}{problem.text}", self._next_step(problem, ""))]
        if first is None:
            step = (
                "start a majority of the voters in quorum.voters, and check that they can reach each other's lane port"
            )
            return [failed("quorum-leader", "", f"no leader responded: {problem.text}", step)]
        now: QuorumFacts | None = first
        if any(voter.match_index < first.commit_index for voter in first.voters):
            await self._clock.sleep_ms(RECHECK_MS)
            now, _ = await self._first(asked, self._network.quorum)
        unreachable = {}
        reported: list[Check] = []
        # Voters have only internal addresses, which are not meant to be reachable from outside.
        for voter in () if any(broker.is_external for broker in brokers) else first.voters:
            _, problem = await self._try(self._network.identity(Endpoint(voter.host, voter.port), "lane"))
            if problem.error is not None:
                unreachable[voter.node_id] = problem.text
            elif all(broker.broker_id != voter.node_id for broker in brokers):
                reported += await self._reported_by(f"node {voter.node_id}", Endpoint(voter.host, voter.port), "lane")
        return [*quorum(first, now or first, unreachable), voters_apart(now or first, brokers), *reported]

    async def _partitions(self, asked: Sequence[Endpoint], topics: Sequence[TopicFacts]) -> list[Check]:
        min_in_sync: dict[str, int] = {}
        unknown: list[Check] = []
        for topic in needs_min_in_sync(topics):

            async def ask(endpoint: Endpoint, topic: str = topic) -> int:
                return await self._network.min_in_sync(endpoint, topic)

            found, problem = await self._first(asked, ask)
            if found is None:
                unknown.append(not_checked("min-insync-replicas", f"{topic}: {problem.text}"))
            else:
                min_in_sync[topic] = found
        return [*partitions(topics, min_in_sync), *unknown]

    async def _moves(self, endpoint: Endpoint) -> Check:
        found, problem = await self._try(self._network.ask(endpoint, lambda client: client.admin.list_moves()))
        return not_checked("partition-moves", problem.text) if found is None else moves(found)

    async def _balancing(self, endpoint: Endpoint) -> list[Check]:
        """Report only work in progress. If there is no answer, other checks fail."""
        status, _ = await self._try(self._network.ask(endpoint, lambda client: client.admin.describe_balance()))
        return [] if status is None or status.is_idle else [balance(status)]

    async def _standby(self, endpoint: Endpoint, topic_count: int) -> Check:
        from logcluster.apps.standby import read_status
        from logcluster.apps.standby.checking import CHECK_NAME, check_standby

        status, problem = await self._try(self._network.ask(endpoint, read_status))
        return not_checked(CHECK_NAME, problem.text) if status is None else check_standby(status, topic_count)

    async def _transactions(self, brokers: Sequence[BrokerFacts]) -> Check:
        """Check the open transactions. Every broker is queried, because each knows only those that it coordinates."""
        found: list[TransactionFacts] = []
        for broker in brokers:
            if not broker.is_active:
                continue
            if not broker.host:
                return not_checked("transactions", f"broker {broker.broker_id} has no external address")
            part, problem = await self._try(self._network.open_transactions(broker.grpc_endpoint))
            if part is None:
                return not_checked("transactions", f"broker {broker.broker_id}: {problem.text}")
            found += part
        return transactions(found)

    async def _access(self, endpoint: Endpoint) -> list[Check]:
        """Check the caller's authentication and its permissions on the requested resources."""
        found, problem = await self._try(self._network.ask(endpoint, ask_who))
        if found is None:
            step = self._next_step(problem, "")
            return [failed(LOGIN, "", problem.text, step) if step else not_checked(LOGIN, problem.text)]
        results = [login(found)]
        if found.rights_apply:
            self._is_restricted = not found.is_super
        for resource in self._resources:
            answers, problem = await self._try(self._network.ask(endpoint, partial(ask_rights, resource=resource)))
            if answers is None:
                results.append(not_checked(RIGHTS, f"{resource.name}: {problem.text}"))
            else:
                results.append(rights(resource, answers, found.principal))
        return results

    def _next_step(self, problem: _Problem, otherwise: str) -> str:
        return next_step(problem.error, otherwise, self._settings, self._clock.now_ms())

    async def _work(self, endpoint: Endpoint, question: Question) -> list[Check]:
        """Run one of the checks for pending work."""
        found, problem = await self._try(self._network.ask(endpoint, question.ask))
        if problem.error is None:
            return question.judge(found, self._clock.now_ms())
        if is_refusal(problem.error):
            step = f"run the check as a super user, or as a user who may run `{question.command}`"
            return [warned(question.name, "", f"{NOT_CHECKED}{problem.text}", step)]
        return [not_answered(question, problem.text)]


def is_local(address: str) -> bool:
    """Whether an IP address means the machine that uses it."""
    parsed = ipaddress.ip_address(address.partition("%")[0])
    return parsed.is_loopback or parsed.is_unspecified
