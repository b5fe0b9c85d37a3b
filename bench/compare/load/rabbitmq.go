package main

import (
	"log"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/amqp"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/stream"
)

const (
	quorumWindow = 2048
	streamWindow = 16384
)

// Streams confirm without fsync and quorum queues after it. The addresses are one node's AMQP and stream URLs.
func openRabbit(t target) driver {
	if t.fsync {
		return openQuorumQueue(t)
	}
	return openRabbitStream(t)
}

type quorumQueue struct {
	target
	channel *amqp091.Channel
}

func openQuorumQueue(t target) driver {
	// The node that receives the declaration becomes the leader.
	q := &quorumQueue{t, must(must(amqp091.Dial(t.addresses[0])).Channel())}
	declare(q.channel, q.name)
	check(q.channel.Confirm(false))
	confirmations := q.channel.NotifyPublish(make(chan amqp091.Confirmation, quorumWindow))
	go func() {
		for confirmation := range confirmations {
			if !confirmation.Ack {
				log.Panic("the queue rejected a message")
			}
			t.acknowledged(1)
		}
	}()
	return q
}

func declare(channel *amqp091.Channel, name string) amqp091.Queue {
	arguments := amqp091.Table{"x-queue-type": "quorum", "x-quorum-initial-group-size": replicas}
	return must(channel.QueueDeclare(name, true, false, false, false, arguments))
}

func (q *quorumQueue) send(value []byte) {
	check(q.channel.Publish("", q.name, false, false, amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: value}))
}

func (q *quorumQueue) window(int) int { return quorumWindow }
func (q *quorumQueue) count() int64   { return int64(declare(q.channel, q.name).Messages) }
func (q *quorumQueue) delete()        { must(q.channel.QueueDelete(q.name, false, false, false)) }

type rabbitStream struct {
	target
	environment *stream.Environment
	producer    *stream.Producer
	confirmed   atomic.Int64
}

func openRabbitStream(t target) driver {
	// The client's default socket buffers have only 8 KiB.
	options := stream.NewEnvironmentOptions().SetUri(t.addresses[1]).SetWriteBuffer(1 << 20).SetReadBuffer(1 << 20)
	s := &rabbitStream{target: t, environment: must(stream.NewEnvironment(options))}
	retry(func() error {
		if err := s.environment.DeclareStream(t.name, stream.NewStreamOptions()); err != nil {
			return err
		}
		members, err := s.environment.StreamMetaData(t.name)
		if err != nil {
			return err
		}
		return replicated(1 + len(members.Replicas))
	})
	// Sub-entries correspond to Kafka's record batches. The client does not wait to fill them.
	batching := stream.NewProducerOptions().SetQueueSize(2 * streamWindow).SetBatchSize(900).SetSubEntrySize(300)
	s.producer = must(s.environment.NewProducer(t.name, batching.SetConfirmationTimeOut(patience)))
	confirmations := s.producer.NotifyPublishConfirmation()
	go func() {
		for batch := range confirmations {
			for _, status := range batch {
				if !status.IsConfirmed() {
					log.Panic("the stream rejected a message: ", status.GetError())
				}
			}
			s.confirmed.Add(int64(len(batch)))
			t.acknowledged(len(batch))
		}
	}()
	return s
}

func (s *rabbitStream) window(int) int    { return streamWindow }
func (s *rabbitStream) send(value []byte) { check(s.producer.Send(amqp.NewMessage(value))) }

// count reads the last chunk, because the statistics give only its first offset.
func (s *rabbitStream) count() int64 {
	var end atomic.Int64
	consumer := must(s.environment.NewConsumer(s.name, func(c stream.ConsumerContext, _ *amqp.Message) {
		end.Store(c.Consumer.GetOffset() + 1)
	}, stream.NewConsumerOptions().SetOffset(stream.OffsetSpecification{}.Last())))
	defer consumer.Close()
	for deadline := time.Now().Add(patience / 2); end.Load() < s.confirmed.Load() && time.Now().Before(deadline); {
		time.Sleep(20 * time.Millisecond)
	}
	return end.Load()
}

func (s *rabbitStream) delete() {
	check(s.producer.Close())
	check(s.environment.DeleteStream(s.name))
}
