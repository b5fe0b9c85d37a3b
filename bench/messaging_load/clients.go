package main

import (
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"logcluster.example/clients/go/logcluster"
)

type library struct {
	client   *logcluster.Client
	producer *logcluster.Producer[[]byte]
}

func openLibrary(address string) client {
	c := must(logcluster.Connect(ctx, logcluster.Config{Address: address}))
	return library{c, must(logcluster.NewProducer(ctx, c, *topic, logcluster.Bytes()))}
}

func (l library) send(key, value []byte) {
	l.producer.Send(ctx, logcluster.Record[[]byte]{Key: key, Value: value})
}

func (l library) flush() { check(l.producer.Flush(ctx)) }

func (l library) read(yield func(int, int64) bool) {
	config := logcluster.SubscribeConfig{Topics: []string{*topic}, Group: *topic}
	subscription := must(logcluster.Subscribe(ctx, l.client, logcluster.Bytes(), config))
	for message, err := range subscription.Messages(ctx) {
		if check(err); !yield(int(message.Partition), message.Offset) {
			break
		}
	}
	check(subscription.Close())
}

type franz struct {
	options  []kgo.Opt
	producer *kgo.Client
}

func openFranz(addresses string) client {
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(addresses, ",")...),
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedRecords(1 << 20),
		kgo.MaxBufferedBytes(32 << 20),
		kgo.MetadataMinAge(50 * time.Millisecond),
		kgo.DisableClientMetrics(),
	}
	return franz{options, must(kgo.NewClient(options...))}
}

func (f franz) send(key, value []byte) {
	f.producer.Produce(ctx, &kgo.Record{Topic: *topic, Key: key, Value: value}, func(_ *kgo.Record, err error) { check(err) })
}

func (f franz) flush() { check(f.producer.Flush(ctx)) }

func (f franz) read(yield func(int, int64) bool) {
	consumer := must(kgo.NewClient(append(f.options,
		kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(*topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...))
	defer consumer.Close()
	for {
		fetches := consumer.PollFetches(ctx)
		check(fetches.Err())
		for record := range fetches.RecordsAll() {
			if !yield(int(record.Partition), record.Offset) {
				return
			}
		}
	}
}
