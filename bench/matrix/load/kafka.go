package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const partitions, replicas = 6, 3

type kafka struct {
	options []kgo.Opt
	client  *kgo.Client
	admin   *kadm.Client
}

func kafkaActions(a access) actions {
	k := kafka{options: []kgo.Opt{
		kgo.SeedBrokers(a.Addresses...),
		kgo.ProducerBatchCompression(kgo.NoCompression()), // the default of all other clients
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.MetadataMinAge(50 * time.Millisecond), // topics are used as soon as they exist
	}}
	if a.CAFile != "" {
		k.options = append(k.options, kgo.DialTLSConfig(a.tls()), kgo.SASL(scram.Auth{User: a.User, Pass: a.Password}.AsSha256Mechanism()))
	}
	k.client = k.open()
	k.admin = kadm.NewClient(k.client)
	return actions{
		"create": k.create, "count": k.count, "delete": k.delete,
		"write": k.write, "call": k.call, "transact": k.transact, "read": k.read, "work": k.work,
	}
}

func (k kafka) open(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(slices.Concat(k.options, options)...))
}

func (kafka) record(s *step) *kgo.Record {
	return &kgo.Record{Topic: s.Name, Key: s.key(), Value: s.value()}
}

// retry repeats a call while the cluster or a topic is starting.
func retry(call func() error) {
	for deadline := time.Now().Add(time.Minute); call() != nil; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			check(call())
			return
		}
	}
}

func (k kafka) ends(topic string) (ends kadm.ListedOffsets) {
	retry(func() (err error) {
		ends, err = k.admin.ListEndOffsets(ctx, topic)
		return errors.Join(err, ends.Error())
	})
	return ends
}

func (k kafka) create(s *step) {
	retry(func() error {
		_, err := k.admin.CreateTopic(ctx, partitions, replicas, s.Settings, s.Name)
		return err
	})
	k.ends(s.Name)
}

func (k kafka) delete(s *step) { must(k.admin.DeleteTopic(ctx, s.Name)) }

// count reads the topic, because markers and compaction make its offsets no measure.
func (k kafka) count(s *step) {
	if s.Group != "" {
		k.countUnfinished(s)
		return
	}
	unread := map[int32]int64{}
	k.ends(s.Name).Each(func(end kadm.ListedOffset) {
		if end.Offset > 0 {
			unread[end.Partition] = end.Offset
		}
	})
	consumer := k.open(kgo.ConsumeTopics(s.Name), kgo.KeepControlRecords(), kgo.FetchMaxWait(50*time.Millisecond))
	defer consumer.Close()
	for len(unread) > 0 {
		for record := range poll(consumer).RecordsAll() {
			if !record.Attrs.IsControl() {
				s.add(1)
			}
			if record.Offset+1 >= unread[record.Partition] {
				delete(unread, record.Partition)
			}
		}
	}
}

func (k kafka) countUnfinished(s *step) {
	described := must(k.admin.DescribeShareGroupOffsets(ctx, s.Group))[s.Group]
	check(described.Err)
	k.ends(s.Name).Each(func(end kadm.ListedOffset) {
		if offset, isUsed := described.Offsets[s.Name][end.Partition]; isUsed && offset.Lag >= 0 {
			s.add(int(offset.Lag))
		} else {
			s.add(int(end.Offset))
		}
	})
}

func poll(consumer *kgo.Client) kgo.Fetches {
	fetches := consumer.PollFetches(ctx)
	check(fetches.Err())
	return fetches
}

func (k kafka) write(s *step) {
	s.repeat(func() { k.client.Produce(ctx, k.record(s), func(_ *kgo.Record, err error) { check(err) }) })
	check(k.client.Flush(ctx))
}

func (k kafka) call(s *step) {
	s.repeat(func() { check(k.client.ProduceSync(ctx, k.record(s)).FirstErr()) })
}

func (k kafka) transact(s *step) {
	s.concurrently(func(number int) {
		producer := k.open(kgo.TransactionalID(fmt.Sprint(s.Name, "-", number)))
		defer producer.Close()
		s.repeat(func() {
			check(producer.BeginTransaction())
			check(producer.ProduceSync(ctx, k.record(s)).FirstErr())
			check(producer.EndTransaction(ctx, kgo.TryCommit))
		})
	})
}

func (k kafka) read(s *step) {
	options, seen := []kgo.Opt{kgo.ConsumeTopics(s.Name)}, order{}
	if s.Group != "" {
		options = append(options, kgo.ConsumerGroup(s.Group))
	}
	consumer := k.open(options...)
	defer consumer.Close()
	for {
		for record := range poll(consumer).RecordsAll() {
			if seen.check(record.Partition, record.Offset); !s.add(1) {
				return
			}
		}
	}
}

func (k kafka) work(s *step) {
	k.startAtEarliest(s.Group)
	verify := func(_ *kgo.Client, results kgo.ShareAckResults) { check(results.Error()) }
	consumer := k.open(kgo.ConsumeTopics(s.Name), kgo.ShareGroup(s.Group), kgo.ShareAckCallback(verify))
	defer consumer.Close()
	for more := true; more; {
		if count := poll(consumer).NumRecords(); count > 0 {
			consumer.MarkAcks(kgo.AckAccept)
			more = s.add(count)
		}
	}
	check(consumer.FlushAcks(ctx))
}

// startAtEarliest is needed for Apache Kafka, whose share groups skip existing records by default.
func (k kafka) startAtEarliest(group string) {
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: group,
		Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}},
	}}
	check(kerr.ErrorForCode(must(request.RequestWith(ctx, k.client)).Resources[0].ErrorCode))
}
