package logcluster

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

// SubscribeConfig says what a [Subscription] reads. Only Topics is required.
type SubscribeConfig struct {
	Topics []string
	// Group shares the partitions among its members, and stores their progress. Without a group,
	// the subscription reads all partitions and commits nothing.
	Group string
	// Start applies to partitions without a committed offset. The default is the first record.
	Start Start
	// Partitions restricts a subscription that has one topic and no group.
	Partitions []int
	// MaxUnacknowledged is how many records the broker sends ahead. The default is 2,000.
	MaxUnacknowledged int
}

// A Start is where a subscription begins. The zero value is each partition's first record.
type Start struct{ apply func(*pb.SubscribeOptions) }

// FromLatest starts after the last record.
func FromLatest() Start {
	return Start{func(o *pb.SubscribeOptions) { o.Start = &pb.SubscribeOptions_Latest{Latest: true} }}
}

// FromTime starts at the first record with a timestamp at or after t.
func FromTime(t time.Time) Start {
	return Start{func(o *pb.SubscribeOptions) {
		o.Start = &pb.SubscribeOptions_TimestampMs{TimestampMs: max(t.UnixMilli(), 0)}
	}}
}

// FromOffset starts at an offset. It is not allowed with a group.
func FromOffset(offset int64) Start {
	return Start{func(o *pb.SubscribeOptions) { o.Start = &pb.SubscribeOptions_Offset{Offset: offset} }}
}

// A Subscription delivers each partition's records in order, at least once.
//
// The current message or batch is acknowledged when the application asks for the next one, or by
// [Message.Ack]. Leaving a loop or closing the subscription does not acknowledge it. Only one
// goroutine may therefore read at a time; any goroutine may call Ack and Close.
type Subscription[T any] struct {
	core    *subscriber
	codec   Codec[T]
	reading atomic.Bool
}

// A Message is a record from a [Subscription].
type Message[T any] struct {
	Received[T]
	*delivery
}

// Ack acknowledges the message and the earlier ones of its partition. They are committed in the
// background, and at the latest by [Subscription.Close]. Ack has no effect once the application has
// asked for the next message or closed the subscription.
func (m *Message[T]) Ack() { m.owner.mu.update(m.acknowledge) }

// Subscribe returns once a broker has accepted the subscription. The context applies only to this
// call. From then on, the subscription reconnects for as long as the errors are retriable.
func Subscribe[T any](ctx context.Context, client *Client, codec Codec[T], config SubscribeConfig) (*Subscription[T], error) {
	if codec.Decode == nil {
		return nil, refusal(ErrInvalidConfig, "the codec has no Decode function")
	}
	if !fitsInt32(config.MaxUnacknowledged) {
		return nil, refusal(ErrInvalidConfig, "MaxUnacknowledged is out of range")
	}
	options := &pb.SubscribeOptions{
		Topics: slices.Clone(config.Topics), Group: config.Group, SubscriberId: newUUID(),
		MaxUnacknowledged: int32(cmp.Or(config.MaxUnacknowledged, 2_000)),
	}
	for _, partition := range config.Partitions {
		if !fitsInt32(partition) {
			return nil, refusal(ErrInvalidConfig, "the partition %d is out of range", partition)
		}
		options.Partitions = append(options.Partitions, int32(partition))
	}
	if config.Start.apply != nil {
		config.Start.apply(options)
	}
	core, err := startSubscriber(ctx, client, options)
	if err != nil {
		return nil, err
	}
	return &Subscription[T]{core: core, codec: codec}, nil
}

// Messages iterates until ctx ends or the subscription is closed, neither of which yields an error.
// A message that an earlier loop has left unacknowledged is delivered again.
//
// An error ends the iteration, with one exception: [ErrUndecodableRecord] comes with its message,
// and the iteration continues if the loop's body skips that message with [Message.Ack].
func (s *Subscription[T]) Messages(ctx context.Context) iter.Seq2[*Message[T], error] {
	return func(yield func(*Message[T], error) bool) {
		for batch, err := range s.Batches(ctx, 1) {
			if !yield(first(batch), err) {
				return
			}
		}
	}
}

// Batches is like [Subscription.Messages], but yields up to limit messages at a time. It does not
// wait for a batch to fill. An undecodable message is a batch of its own.
func (s *Subscription[T]) Batches(ctx context.Context, limit int) iter.Seq2[[]*Message[T], error] {
	return func(yield func([]*Message[T], error) bool) {
		if s.reading.Swap(true) {
			yield(nil, errConcurrentRead)
			return
		}
		defer s.reading.Store(false)
		defer s.core.withholdCurrent() // after a break or a panic
		for {
			batch, err := s.next(ctx, limit)
			if err != nil && batch == nil {
				if err != errSubscriptionClosed && !errors.Is(err, ctx.Err()) {
					yield(nil, err)
				}
				return
			}
			if !yield(batch, err) || err != nil && s.core.hasCurrent() {
				return
			}
		}
	}
}

// Next acknowledges the current message, even if ctx has ended, and waits for the next one. An
// undecodable message is returned together with [ErrUndecodableRecord] until it is acknowledged.
func (s *Subscription[T]) Next(ctx context.Context) (*Message[T], error) {
	batch, err := s.NextBatch(ctx, 1)
	return first(batch), err
}

// NextBatch is like [Subscription.Next], but returns up to limit messages.
func (s *Subscription[T]) NextBatch(ctx context.Context, limit int) ([]*Message[T], error) {
	if s.reading.Swap(true) {
		return nil, errConcurrentRead
	}
	defer s.reading.Store(false)
	return s.next(ctx, limit)
}

// Close commits the acknowledged messages and leaves the group. If it fails, some of them may be
// delivered again. To limit the wait, use [Client.Shutdown].
func (s *Subscription[T]) Close() error { return s.core.close() }

var (
	errConcurrentRead     = refusal(ErrInvalidRequest, "the subscription is already being read")
	errSubscriptionClosed = refusal(ErrClosed, "the subscription is closed")
)

func (s *Subscription[T]) next(ctx context.Context, limit int) ([]*Message[T], error) {
	if limit < 1 {
		return nil, refusal(ErrInvalidRequest, "the limit of a batch must be positive")
	}
	for {
		available, err := s.core.advance(ctx)
		if err != nil {
			return nil, err
		}
		// The codec runs without the lock, so a recall or a disconnection may intervene.
		batch, err := s.decode(available[:min(limit, len(available))])
		if s.core.take(available[:len(batch)], err != nil) {
			return batch, err
		}
	}
}

// decode returns the messages before the first undecodable one, or only that one and its error.
func (s *Subscription[T]) decode(deliveries []*delivery) ([]*Message[T], error) {
	batch := make([]*Message[T], 0, len(deliveries))
	for _, d := range deliveries {
		received, err := s.codec.decode(d.progress.topic, d.progress.partition, d.record)
		if err != nil && len(batch) > 0 {
			break
		}
		if batch = append(batch, &Message[T]{received, d}); err != nil {
			return batch, err
		}
	}
	return batch, nil
}

func first[T any](batch []*T) *T {
	if len(batch) == 0 {
		return nil
	}
	return batch[0]
}
