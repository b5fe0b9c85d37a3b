package main

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaTopic drives both Apache Kafka and logcluster, with an idempotent producer.
type kafkaTopic struct {
	target
	client *kgo.Client
	admin  *kadm.Client
	done   func(*kgo.Record, error)
}

func openKafka(t target) driver {
	client := must(kgo.NewClient(
		kgo.SeedBrokers(t.addresses...),
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.ProducerLinger(0),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MaxBufferedRecords(1<<20),
		kgo.MetadataMinAge(50*time.Millisecond),
		kgo.DisableClientMetrics(),
	))
	k := &kafkaTopic{t, client, kadm.NewClient(client), func(_ *kgo.Record, err error) {
		check(err)
		t.acknowledged(1)
	}}
	retry(func() error {
		err := k.create()
		if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
			return err
		}
		topics, err := k.admin.ListTopics(ctx, t.name)
		for partition := 0; partition < t.logs && err == nil; partition++ {
			err = replicated(len(topics[t.name].Partitions[int32(partition)].ISR))
		}
		return err
	})
	// The metadata lists a partition before its leader has opened it.
	retry(func() error {
		offsets, err := k.admin.ListEndOffsets(ctx, k.name)
		return errors.Join(err, offsets.Error())
	})
	return k
}

func (k *kafkaTopic) create() error {
	brokers, err := k.admin.ListBrokers(ctx)
	if err = errors.Join(err, replicated(len(brokers))); err != nil {
		return err
	}
	members := brokers.NodeIDs()
	slices.Sort(members)
	topic := kmsg.CreateTopicsRequestTopic{Topic: k.name, NumPartitions: -1, ReplicationFactor: -1}
	for partition := range k.logs {
		// The same broker always leads a partition, so that each JVM keeps the role for which it was warmed up.
		leader := partition % replicas
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{
			Partition: int32(partition), Replicas: slices.Concat(members[leader:], members[:leader]),
		})
	}
	// A follower that drops out must not make the run faster.
	for _, setting := range []string{"min.insync.replicas=3", k.setting} {
		if key, value, found := strings.Cut(setting, "="); found {
			topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
		}
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, topic)
	response, err := request.RequestWith(ctx, k.client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

// Enough for five full requests in flight, and more being filled.
func (k *kafkaTopic) window(sizeBytes int) int { return 8 << 20 / sizeBytes }

func (k *kafkaTopic) send(value []byte) {
	k.client.Produce(ctx, &kgo.Record{Topic: k.name, Value: value}, k.done)
}

func (k *kafkaTopic) caller(int) func([]byte) {
	return func(value []byte) {
		key := rand.Int()
		record := kgo.Record{Topic: k.name, Partition: int32(key % k.logs), Key: []byte(strconv.Itoa(key)), Value: value}
		check(k.client.ProduceSync(ctx, &record).FirstErr())
	}
}

func (k *kafkaTopic) count() (stored int64) {
	offsets := must(k.admin.ListEndOffsets(ctx, k.name))
	check(offsets.Error())
	offsets.Each(func(end kadm.ListedOffset) { stored += end.Offset })
	return stored
}

func (k *kafkaTopic) delete() { must(k.admin.DeleteTopic(ctx, k.name)) }
