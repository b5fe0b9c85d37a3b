package logcluster

import (
	"cmp"
	"context"
	"crypto/rand"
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
	Partitions []int32
	// MaxUnacknowledged is how many records the broker sends ahead. The default is 2,000.
	MaxUnacknowledged int32
	// SkipDeleted continues at the first remaining record if unread ones were deleted, for example
	// by retention. By default, the subscription ends with ErrOffsetOutOfRange.
	SkipDeleted bool
}

// A Start is where a subscription begins.
type Start func(*pb.SubscribeOptions)

// FromLatest starts after the last record.
func FromLatest() Start {
	return func(o *pb.SubscribeOptions) { o.Start = &pb.SubscribeOptions_Latest{Latest: true} }
}

// FromTime starts at the first record with a timestamp at or after t.
func FromTime(t time.Time) Start {
	return func(o *pb.SubscribeOptions) { o.Start = &pb.SubscribeOptions_TimestampMs{TimestampMs: t.UnixMilli()} }
}

// FromOffset starts at an offset. It is not allowed with a group.
func FromOffset(offset int64) Start {
	return func(o *pb.SubscribeOptions) { o.Start = &pb.SubscribeOptions_Offset{Offset: offset} }
}

// A Subscription delivers each partition's records in order, at least once.
//
// The current message or batch is acknowledged when the application asks for the next one, or by
// Ack or Transact. Leaving a loop or closing the subscription does not acknowledge it. Only one
// goroutine may therefore read at a time; any goroutine may call Close.
type Subscription[T any] struct {
	client  *Client
	codec   Codec[T]
	options *pb.SubscribeOptions
	close   func() error
	reading atomic.Bool
	urgent  chan struct{} // makes the stream send without waiting for its timer

	mu                monitor
	buffer, current   []delivery // before and after the application has taken them
	withheld          bool       // the next read repeats the current deliveries instead of acknowledging them
	transacting       bool
	looping           bool // closing waits for a loop to end
	latest, unsent    map[topicPartition]*pb.Acknowledgement
	unsentRecords     int
	mustCommit        bool // a member of a group has acknowledged something
	recalled          bool // the broker awaits the answer to a recall
	accepted, closing bool
	endStream         context.CancelCauseFunc
	err               error // why the subscription has ended
}

type topicPartition struct {
	topic     string
	partition int32
}

type delivery struct {
	from   *pb.PartitionRecords
	record *pb.Record
}

var errConcurrentRead = refusal(ErrInvalidRequest, "the subscription is already being read")
var errSubscriptionClosed = refusal(ErrClosed, "the subscription is closed")

// Subscribe returns once a broker has accepted the subscription. The context applies only to this
// call. From then on, the subscription reconnects for as long as the errors are retriable.
func Subscribe[T any](ctx context.Context, c *Client, codec Codec[T], cfg SubscribeConfig) (*Subscription[T], error) {
	s := &Subscription[T]{client: c, codec: codec, urgent: make(chan struct{}, 1)}
	s.latest = map[topicPartition]*pb.Acknowledgement{}
	s.options = &pb.SubscribeOptions{
		Topics: slices.Clone(cfg.Topics), Group: cfg.Group, SubscriberId: rand.Text(),
		Partitions: slices.Clone(cfg.Partitions), MaxUnacknowledged: cfg.MaxUnacknowledged,
		SkipDeleted: cfg.SkipDeleted,
	}
	if cfg.Start != nil {
		cfg.Start(s.options)
	}
	running, stop := context.WithCancel(c.ctx)
	go func() {
		defer stop()
		err := c.retry(running, c.config.Timeout, s.stream)
		s.mu.update(func() { s.err = cmp.Or[error](err, errSubscriptionClosed) })
	}()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.mu.await(ctx, func() bool { return s.accepted || s.err != nil }); !s.accepted {
		stop()
		return nil, cmp.Or(err, s.err)
	}
	s.close = c.track(&c.readers, func() error { return s.leave(stop) })
	return s, nil
}

// Messages iterates until ctx ends or the subscription is closed, neither of which yields an error.
// If ctx ends during a message, that message is not acknowledged. A later loop receives it again,
// so call [Subscription.Ack] after each message if ctx has a deadline.
//
// An error ends the iteration, with one exception: [ErrUndecodableRecord] comes with its message,
// and the iteration continues if the loop's body skips that message with [Subscription.Ack].
func (s *Subscription[T]) Messages(ctx context.Context) iter.Seq2[Message[T], error] {
	return func(yield func(Message[T], error) bool) {
		s.Batches(ctx, 1)(func(batch []Message[T], err error) bool {
			if batch == nil {
				return yield(Message[T]{}, err)
			}
			return yield(batch[0], err)
		})
	}
}

// Batches is like [Subscription.Messages], but yields up to limit messages at a time. It does not
// wait for a batch to fill. An undecodable message is a batch of its own.
func (s *Subscription[T]) Batches(ctx context.Context, limit int) iter.Seq2[[]Message[T], error] {
	return func(yield func([]Message[T], error) bool) {
		if s.reading.Swap(true) {
			yield(nil, errConcurrentRead)
			return
		}
		defer s.reading.Store(false)
		s.mu.update(func() { s.looping = true })
		defer s.mu.update(func() { s.looping, s.withheld = false, true }) // after a break or a panic
		for more := true; more; {
			batch, err := s.next(ctx, limit)
			if err != nil && (err == errSubscriptionClosed || err == ctx.Err()) || !yield(batch, err) {
				return
			}
			if err != nil {
				s.mu.update(func() { more = batch != nil && s.current == nil })
			}
		}
	}
}

// Next acknowledges the current batch, unless ctx has ended, and waits for up to limit messages. An
// undecodable message is returned alone with [ErrUndecodableRecord] until Ack skips it.
func (s *Subscription[T]) Next(ctx context.Context, limit int) ([]Message[T], error) {
	if s.reading.Swap(true) {
		return nil, errConcurrentRead
	}
	defer s.reading.Store(false)
	return s.next(ctx, limit)
}

// Ack acknowledges the current message or batch. It is committed in the background, and at the
// latest by Close.
func (s *Subscription[T]) Ack() { s.mu.update(s.acknowledge) }

// Transact writes the outputs and acknowledges the current message or batch atomically. It requires
// a group. It returns false without an error if the subscription no longer holds that input, for
// example after a rebalance. An uncommitted input is delivered again unless Ack skips it.
func (s *Subscription[T]) Transact(ctx context.Context, outputs ...Output) (committed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing && s.current == nil {
		return false, nil // Close has given up the input
	} else if s.current == nil || s.transacting {
		return false, errSettled
	}
	request := &pb.TransactRequest{Acknowledgements: s.bounds()}
	s.withheld, s.transacting = true, true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		if s.transacting = false; committed {
			s.acknowledge()
		}
		s.mu.broadcast()
	}()
	return s.client.transact(ctx, request, outputs)
}

// Close commits the acknowledged messages and leaves the group. If it fails, some of them may be
// delivered again. To limit the wait, use [Client.Shutdown].
func (s *Subscription[T]) Close() error {
	s.mu.update(func() { s.looping = false }) // the caller may be the loop
	return s.close()
}

func (s *Subscription[T]) next(ctx context.Context, limit int) (batch []Message[T], err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.mu.await(ctx, func() bool { return !s.transacting }); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		s.withheld = true // the application may have abandoned its work
		return nil, err
	}
	if s.withheld && s.current != nil {
		s.buffer, s.current = nil, nil
		s.endStream(errAgain)
	}
	s.acknowledge()
	s.mu.broadcast()
	_ = s.mu.await(ctx, func() bool { return len(s.buffer) > 0 || s.closing || s.err != nil })
	if s.closing {
		return nil, errSubscriptionClosed
	} else if err := cmp.Or(s.err, ctx.Err()); err != nil {
		return nil, err
	}
	for i, d := range s.buffer[:min(max(limit, 1), len(s.buffer))] {
		message, undecodable := s.codec.decode(d.from.Topic, d.from.Partition, d.record)
		if undecodable == nil || i == 0 {
			batch, err = append(batch, message), undecodable
		}
		if undecodable != nil {
			break
		}
	}
	s.current, s.buffer, s.withheld = s.buffer[:len(batch)], s.buffer[len(batch):], err != nil
	return batch, err
}

// The remaining methods require the lock.

// bounds describes the current deliveries by the first and the last one of each partition's run.
func (s *Subscription[T]) bounds() (acks []*pb.Acknowledgement) {
	for i, d := range s.current {
		if i == 0 || i == len(s.current)-1 || s.current[i-1].from != s.current[i+1].from {
			acks = append(acks, &pb.Acknowledgement{
				Topic: d.from.Topic, Partition: d.from.Partition, Cursor: d.from.Cursor, Offset: d.record.Offset,
			})
		}
	}
	return acks
}

func (s *Subscription[T]) acknowledge() {
	for _, ack := range s.bounds() {
		key := topicPartition{ack.Topic, ack.Partition}
		s.latest[key], s.unsent[key], s.mustCommit = ack, ack, s.options.Group != ""
	}
	// With half of the delivered records done, the broker can refill its window in time.
	if s.unsentRecords += len(s.current); s.unsentRecords >= len(s.buffer) {
		s.sendSoon()
	}
	clear(s.current) // frees the records
	s.current = nil
}

func (s *Subscription[T]) sendSoon() {
	select {
	case s.urgent <- struct{}{}:
	default:
	}
}
