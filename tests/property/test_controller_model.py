"""A controller under random brokers, topics and in-sync changes keeps its promises at every step.

After each step: every invariant of `check`; no two leaders share a leader epoch; epochs never go back; whoever is
elected without the unclean flag was in sync or eligible with what this model knows of its log; and at the end replay
of the records, by any grouping through a snapshot, gives the live state.
"""

from __future__ import annotations

from random import Random

from hypothesis import HealthCheck, settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from logcluster.core.controller.controller import Controller, ControllerConfig
from logcluster.core.controller.move_requests import AlterReassignments, Reassignment
from logcluster.core.controller.partitions import LiveBrokers, PartitionRules, can_complete_move
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterPartition,
    AlterPartitions,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    DrainBroker,
    ElectLeaders,
    FailedReplica,
    FenceBroker,
    Heartbeat,
    IsrMember,
    NewTopic,
    RegisterBroker,
)
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import FeatureLevelRecord
from logcluster.model.errors import LogClusterError
from logcluster.wire.records import decode_batch, decode_snapshot, encode_batch, encode_snapshot

BROKERS = st.integers(0, 4)
NAMES = st.sampled_from(["a", "b", "c"])


class ControllerModel(RuleBasedStateMachine):
    @initialize(seed=st.integers(0, 2**32), trust=st.booleans(), changes_max=st.sampled_from([1, 2, 500]))
    def start(self, seed, trust, changes_max):
        self.random = Random(seed)
        self.config = ControllerConfig(cluster_id="c", trust_synced_logs=trust, changes_per_entry_max=changes_max)
        self.now_ms = 0
        self.index = 0
        self.log = []
        self.leaders = {}
        self.epochs = {}
        self.incarnation = 0
        self.is_patient = False
        # The committed prefix of each partition, as a count of ISR-acknowledged writes, and what each replica holds.
        self.committed = {}
        self.held = {}
        # Damaged copies, by broker and partition, until the broker may begin a new log: the epoch of the last use.
        self.damaged = {}
        self.committed_image = EMPTY
        self.controller = Controller(EMPTY, config=self.config, random=self.random, now_ms=0)
        self.index += 1
        level = (FeatureLevelRecord(feature_level=FEATURE_LEVEL_MAX),)
        self.controller.replay(level, index=self.index, term=1)
        self.log.append((self.index, level))
        for broker_id in range(3):
            self.register(broker_id, False, False)
            self.heartbeat(broker_id, False)

    def do(self, request):
        try:
            result = self.controller.handle(request, now_ms=self.now_ms, index=self.index + 1)
        except LogClusterError as error:
            assert error.definite
            return None
        if result.records:
            self.index += 1
            payload = encode_batch(result.records, feature_level=FEATURE_LEVEL_MAX)
            assert decode_batch(payload) == result.records
            delta = self.controller.replay(result.records, index=self.index, term=1)
            self.log.append((self.index, result.records))
            for part in delta.changed_partitions:
                self.note(part)
        if result.more is None:
            return result.response
        if self.is_patient or self.random.random() < 0.8:
            return self.do(result.more)
        return None  # The caller is gone, or the controller: what is left is found by a later look.

    def note(self, part):
        key = (part.topic_id, part.partition)
        leader_epoch, partition_epoch = self.epochs.get(key, (-1, -1))
        assert part.leader_epoch >= leader_epoch
        assert part.partition_epoch > partition_epoch
        self.epochs[key] = (part.leader_epoch, part.partition_epoch)
        for broker_id in part.replicas:
            last_epoch = self.damaged.get((broker_id, key))
            counts = (*part.in_sync_replicas, *part.eligible_leader_replicas, *part.last_known_leaders)
            is_free = broker_id not in counts and part.leader_id is not None
            if last_epoch is not None and is_free and part.leader_epoch > last_epoch:
                del self.damaged[broker_id, key]
        if part.leader_id is None:
            return
        known = self.leaders.setdefault((key, part.leader_epoch), part.leader_id)
        assert known == part.leader_id, "two leaders share an epoch"
        held = self.held.setdefault(key, {})
        if leader_epoch == -1:
            for member in part.in_sync_replicas:
                held.setdefault(member, 0)
            self.committed[key] = 0
        if part.leader_epoch != leader_epoch:
            assert (part.leader_id, key) not in self.damaged, "a damaged replica leads"
            if part.is_recovering:
                self.committed[key] = min(self.committed[key], held.get(part.leader_id, 0))
            assert held.get(part.leader_id, 0) >= self.committed[key], "an election lost committed records"

    @rule(broker_id=BROKERS, clean=st.booleans(), new_disk=st.booleans())
    def register(self, broker_id, clean, new_disk):
        before = self.controller.image.brokers.get(broker_id)
        if before is not None:
            self.controller.sessions.record_disconnect(broker_id, broker_epoch=before.broker_epoch, now_ms=self.now_ms)
            self.controller.sessions.record_exit(broker_id, broker_epoch=before.broker_epoch)
        self.incarnation += 1
        lost = new_disk and before is not None and broker_id == 4
        directory = b"%d" % self.incarnation if lost or before is None else before.directory_id
        for key, held in self.held.items():
            if lost:
                held.pop(broker_id, None)
            elif not clean and broker_id in held and not self.is_synced(key):
                held[broker_id] = max(0, held[broker_id] - 1)
        self.do(
            RegisterBroker(
                cluster_id="c",
                broker_id=broker_id,
                incarnation_id=b"%d" % self.incarnation,
                directory_id=directory,
                host="h",
                grpc_port=1,
                lane_port=2,
                http_port=3,
                rack=f"r{broker_id % 2}",
                previous_broker_epoch=before.broker_epoch if clean and before is not None else None,
            )
        )

    def is_synced(self, key):
        topic = self.controller.image.topics.get(key[0])
        return topic is not None and topic.config.get("flush.mode", "sync") == "sync"

    @rule(broker_id=BROKERS, want_shutdown=st.booleans())
    def heartbeat(self, broker_id, want_shutdown):
        broker = self.controller.image.brokers.get(broker_id)
        if broker is not None:
            self.do(
                Heartbeat(
                    broker_id=broker_id,
                    broker_epoch=broker.broker_epoch,
                    metadata_offset=self.index,
                    want_shutdown=want_shutdown and self.random.random() < 0.2,
                    failed_replicas=self.failed_replicas(broker_id),
                )
            )

    def failed_replicas(self, broker_id):
        return tuple(
            FailedReplica(topic_id=part.topic_id, partition=part.partition, leader_epoch=part.leader_epoch)
            for part in self.parts()
            if (broker_id, (part.topic_id, part.partition)) in self.damaged
        )

    @precondition(lambda self: self.controller.image.topics)
    @rule(data=st.data(), shutdown=st.booleans())
    def damage(self, data, shutdown):
        """A broker finds a log damaged, and says so with the heartbeat it sends at once."""
        part = data.draw(st.sampled_from(self.parts()))
        broker_id = data.draw(st.sampled_from(part.replicas))
        broker = self.controller.image.brokers[broker_id]
        key = (part.topic_id, part.partition)
        if broker.is_fenced:
            return
        self.damaged[broker_id, key] = part.leader_epoch
        self.held[key][broker_id] = 0
        others = {*part.in_sync_replicas, *part.eligible_leader_replicas} - {broker_id}
        self.is_patient = True
        self.heartbeat(broker_id, shutdown)
        self.is_patient = False
        after = self.controller.image.partition(*key)
        assert broker_id not in after.in_sync_replicas
        if others:
            assert broker_id not in after.eligible_leader_replicas
        elif broker_id in (*part.in_sync_replicas, *part.eligible_leader_replicas) and after.leader_id is None:
            assert after.eligible_leader_replicas == (broker_id,)
        self.heartbeat(broker_id, False)  # one that asks for a shutdown leaves the epoch to the next
        if part.leader_id is not None:
            after = self.controller.image.partition(*key)
            assert after.leader_epoch > part.leader_epoch, "it would never begin a new log"

    @rule(broker_id=BROKERS)
    def fence(self, broker_id):
        broker = self.controller.image.brokers.get(broker_id)
        if broker is not None:
            self.do(FenceBroker(broker_id=broker_id, broker_epoch=broker.broker_epoch, reason="model"))

    @rule(delay_ms=st.integers(0, 4_000))
    def wait(self, delay_ms):
        self.pass_time(delay_ms)

    def pass_time(self, delay_ms):
        self.now_ms += delay_ms
        for request in self.controller.due(self.now_ms):
            self.do(request)

    @rule(
        name=NAMES,
        partitions=st.integers(1, 3),
        factor=st.integers(1, 3),
        mode=st.sampled_from(["sync", "async"]),
        unclean=st.booleans(),
    )
    def create(self, name, partitions, factor, mode, unclean):
        config = {"flush.mode": mode, "unclean.leader.election.enable": "true" if unclean else "false"}
        self.do(
            CreateTopics(topics=(NewTopic(name=name, partitions=partitions, replication_factor=factor, config=config),))
        )

    @rule(name=NAMES)
    def delete(self, name):
        if self.random.random() < 0.3:
            self.do(DeleteTopics(names=(name,)))

    @rule(name=NAMES, count=st.integers(1, 5))
    def grow(self, name, count):
        self.do(CreatePartitions(topic=name, partitions=count))

    @rule(name=NAMES, minimum=st.integers(1, 3))
    def set_minimum(self, name, minimum):
        self.do(AlterTopicConfig(topic=name, set_values={"min.insync.replicas": str(minimum)}))

    @rule(group=NAMES, value=st.sampled_from(["true", "false", None]))
    def pause_queues(self, group, value):
        changes = {"unset_keys": ("queue.paused",)} if value is None else {}
        self.do(AlterGroupConfig(group=group, set_values={} if value is None else {"queue.paused": value}, **changes))

    @rule(broker_id=BROKERS, drain=st.booleans(), until_restart=st.booleans())
    def drain(self, broker_id, drain, until_restart):
        self.do(DrainBroker(broker_id=broker_id, drain=drain, until_restart=until_restart))

    @rule(unclean=st.booleans())
    def elect(self, unclean):
        self.do(ElectLeaders(partitions=None, unclean=unclean and self.random.random() < 0.3))

    def parts(self):
        return [part for topic in self.controller.image.topics.values() for part in topic.partitions.values()]

    @precondition(lambda self: self.controller.image.topics)
    @rule(data=st.data())
    def alter_in_sync(self, data):
        """The leader follows the replication rules: newcomers hold what is committed."""
        part = data.draw(st.sampled_from(self.parts()))
        if part.leader_id is None:
            return
        key = (part.topic_id, part.partition)
        wanted = data.draw(st.sets(st.sampled_from(part.replicas))) | {part.leader_id}
        wanted -= {member for member in wanted if (member, key) in self.damaged}
        brokers = self.controller.image.brokers
        for member in wanted:
            if member not in part.in_sync_replicas:
                self.held[key][member] = self.held[key].get(part.leader_id, 0)
        self.do(
            AlterPartitions(
                broker_id=part.leader_id,
                broker_epoch=brokers[part.leader_id].broker_epoch,
                partitions=(
                    AlterPartition(
                        topic_id=part.topic_id,
                        partition=part.partition,
                        leader_epoch=part.leader_epoch,
                        partition_epoch=part.partition_epoch,
                        new_in_sync_replicas=tuple(
                            IsrMember(broker_id=member, broker_epoch=brokers[member].broker_epoch)
                            for member in sorted(wanted)
                        ),
                    ),
                ),
            )
        )

    @precondition(lambda self: self.controller.image.topics)
    @rule(data=st.data())
    def write(self, data):
        """Where enough are in sync a write commits on all of them; the leader alone may hold more."""
        part = data.draw(st.sampled_from(self.parts()))
        if part.leader_id is None:
            return
        key = (part.topic_id, part.partition)
        held = self.held[key]
        held[part.leader_id] = held.get(part.leader_id, 0) + 1
        minimum = min(self.controller.state.config_of(part.topic_id).min_insync_replicas, part.replication_factor)
        if len(part.in_sync_replicas) >= minimum:
            for member in part.in_sync_replicas:
                held[member] = held[part.leader_id]
            self.committed[key] = held[part.leader_id]

    @invariant()
    def state_is_consistent(self):
        self.controller.check()

    @rule()
    def change_controller(self):
        image = decode_snapshot(encode_snapshot(self.controller.image), offset=self.index, term=1)
        assert image == self.controller.image
        # What was not committed is void, and the indexes follow.
        state = self.controller.state
        for other in (self.committed_image, image):
            state.move_to(other)
            state.check(may_be_leaving=self.config.changes_per_entry_max < 500)
        self.committed_image = image
        self.controller = Controller(image, config=self.config, random=self.random, now_ms=self.now_ms)
        # Until it hears of the damage, it may name a damaged leader, who then says no; that is left out here.
        for broker_id in image.brokers:
            failed = {(item.topic_id, item.partition): item.leader_epoch for item in self.failed_replicas(broker_id)}
            self.controller.sessions.set_damaged(broker_id, failed)

    def finish_what_was_begun(self):
        """Time alone completes every change that took several entries, whichever controller began it."""
        for _ in range(60):
            for broker_id, broker in self.controller.image.brokers.items():
                if not broker.is_fenced:
                    self.heartbeat(broker_id, False)
            self.pass_time(500)
        self.controller.state.check()

    def teardown(self):
        if not hasattr(self, "log"):
            return
        self.finish_what_was_begun()
        image: MetadataImage = EMPTY
        for index, records in self.log:
            image, _ = image.apply(records, offset=index, term=1)
        assert image == self.controller.image
        whole, _ = EMPTY.apply(
            [record for _, records in self.log for record in records], offset=self.index, term=1 if self.log else 0
        )
        assert whole == image


class MovingControllerModel(ControllerModel):
    """The same with moves. A removed replica loses its records, so the check of elections covers the moves too."""

    def __init__(self):
        super().__init__()
        self.seen = {}

    @precondition(lambda self: self.controller.image.topics)
    @rule(data=st.data(), catch_up=st.booleans())
    def move(self, data, catch_up):
        part = data.draw(st.sampled_from(self.parts()))
        brokers = st.sampled_from(sorted(self.controller.image.brokers))
        self.reassign(part, tuple(data.draw(st.lists(brokers, min_size=1, max_size=4, unique=True))))
        if catch_up:
            self.write(data)
            self.alter_in_sync(data)

    @precondition(lambda self: self.controller.state.moving_count)
    @rule(data=st.data())
    def cancel(self, data):
        part = data.draw(st.sampled_from([part for part in self.parts() if part.move]))
        result, after = self.reassign(part, None)
        assert after == part if result.error else (after.replicas, after.move) == (part.move.original, None)

    def reassign(self, part, target):
        item = Reassignment(self.controller.state.topic_name(part.topic_id), part.partition, target)
        (result,) = self.do(AlterReassignments(partitions=(item,)))
        return result, self.controller.image.partition(part.topic_id, part.partition)

    def note(self, part):
        key = (part.topic_id, part.partition)
        before, self.seen[key] = self.seen.get(key, part), part
        dropped = set(before.replicas) - set(part.replicas)
        if dropped:
            assert part.leader_epoch > before.leader_epoch
            assert dropped.isdisjoint(part.last_known_leaders)
        if not dropped.isdisjoint(before.in_sync_replicas):
            minimum = self.controller.state.config_of(part.topic_id).min_insync_replicas
            assert len(part.in_sync_replicas) >= min(minimum, part.replication_factor)
        if part.move is not None and part.leader_id in part.move.adding:
            assert part.leader_id in self.held[key], "a replica that never had a copy leads"
        for member in dropped:
            self.held[key].pop(member, None)
            self.damaged.pop((member, key), None)
        super().note(part)

    def finish_what_was_begun(self):
        super().finish_what_was_begun()
        live = LiveBrokers.of(self.controller.image.brokers)
        for part in self.parts():
            if part.move is not None and not part.is_recovering:
                rules = PartitionRules.of(self.controller.state.config_of(part.topic_id))
                assert not can_complete_move(part.move, part.in_sync_replicas, live, rules)


TestControllerModel = ControllerModel.TestCase
TestControllerModel.settings = settings(
    max_examples=60, stateful_step_count=50, deadline=None, suppress_health_check=list(HealthCheck)
)
TestMovingControllerModel = MovingControllerModel.TestCase
TestMovingControllerModel.settings = settings(TestControllerModel.settings, max_examples=30)
