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
	// MaxUnacknowledged is how many records the broker sends ahead. By default, only its limit of
	// 4 MiB applies.
	MaxUnacknowledged int32
	// ManualAck makes reading acknowledge nothing. Call [Message.Ack] for each message instead.
	ManualAck bool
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
// Unless it has ManualAck, the current message or batch is acknowledged when the application asks for
// the next one, or by Ack or Transact. Leaving a loop or closing the subscription does not
// acknowledge it. Only one goroutine may read at a time; any goroutine may call Close.
//
// An acknowledgement waits in the background for the sends that the client has made since the
// message was read. If one fails, and [Result.Wait] has not returned that failure, the next read or
// Close returns it. Reading again then continues at that message.
type Subscription[T any] struct {
	*subscriber
	codec     Codec[T]
	manualAck bool
	close     func() error
	reading   atomic.Bool

	// Guarded by the subscriber's lock.
	current  []delivery
	returned []delivery // those that followed an undecodable one in its batch
	withheld bool       // the next read repeats the current deliveries instead of acknowledging them
}

var (
	errConcurrentRead     = refusal(ErrInvalidRequest, "the subscription is already being read")
	errSubscriptionClosed = refusal(ErrClosed, "the subscription is closed")
)

// Subscribe returns once a broker has accepted the subscription. The context applies only to this
// call. From then on, the subscription reconnects for as long as the errors are retriable.
func Subscribe[T any](ctx context.Context, c *Client, codec Codec[T], cfg SubscribeConfig) (*Subscription[T], error) {
	s := &Subscription[T]{codec: codec, manualAck: cfg.ManualAck}
	s.subscriber = &subscriber{
		client: c, urgent: newSignal(), blocked: newSignal(), tracks: map[topicPartition]*track{}, awaitsOpen: cfg.ManualAck,
	}
	s.options = &pb.SubscribeOptions{
		Topics: slices.Clone(cfg.Topics), Group: cfg.Group, SubscriberId: rand.Text(),
		Partitions: slices.Clone(cfg.Partitions), MaxUnacknowledged: cfg.MaxUnacknowledged,
		SkipDeleted: cfg.SkipDeleted, Encoded: true, Process: processName(),
	}
	if cfg.Start != nil {
		cfg.Start(s.options)
	}
	running, stop := context.WithCancel(c.ctx)
	s.stop = stop
	go s.run(running)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.mu.await(ctx, func() bool { return s.accepted || s.err != nil }); !s.accepted {
		stop()
		return nil, cmp.Or(err, s.err)
	}
	s.close = c.track(&c.readers, s.leave)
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
		s.loop(ctx, 1, make([]Message[T], 0, 1), func(batch []Message[T], err error) bool {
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
	return func(yield func([]Message[T], error) bool) { s.loop(ctx, limit, nil, yield) }
}

// Next acknowledges the current batch, unless ctx has ended, and waits for up to limit messages. An
// undecodable message is returned alone with [ErrUndecodableRecord] until Ack skips it.
func (s *Subscription[T]) Next(ctx context.Context, limit int) ([]Message[T], error) {
	if s.reading.Swap(true) {
		return nil, errConcurrentRead
	}
	defer s.reading.Store(false)
	return s.next(ctx, limit, nil)
}

// Ack acknowledges the current message or batch. It is committed in the background, and at the
// latest by Close.
func (s *Subscription[T]) Ack() { s.mu.update(s.finishCurrent) }

// Transact writes the outputs and acknowledges the current message or batch atomically. It requires
// a group, and cannot be combined with ManualAck or Process. It returns false without an error if the
// subscription no longer holds that input, for example after a rebalance. An uncommitted input is
// delivered again unless Ack skips it.
func (s *Subscription[T]) Transact(ctx context.Context, outputs ...Output) (committed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.manualAck || s.processor != nil {
		return false, refusal(ErrInvalidRequest, "Transact would also acknowledge earlier messages that are not finished").
			withHint("Use it without ManualAck and Process.")
	} else if s.leaving {
		return false, nil // Close has given up the input
	}
	inputs := slices.DeleteFunc(slices.Clone(s.current), func(d delivery) bool { return d.isAcknowledged })
	if len(inputs) == 0 || s.transacting {
		return false, errSettled
	}
	s.withheld, s.transacting = true, true
	defer s.mu.broadcast()
	defer func() { s.transacting = false }()
	err = s.awaitOutputs(ctx, inputs)
	if err == nil && !slices.ContainsFunc(inputs, func(d delivery) bool { return d.state != open }) {
		request := &pb.TransactRequest{Acknowledgements: bounds(inputs)}
		s.unlocked(func() { committed, err = s.client.transact(ctx, request, outputs) })
	}
	if committed {
		for _, d := range inputs {
			d.outputs.sends = s.client.sends.begin() // later sends cannot undo the commit
		}
		s.finishCurrent()
	} else if err == nil {
		s.noteDuration(inputs[0].holding)
	}
	return committed, err
}

// Close commits the acknowledged messages and leaves the group. If it fails, some of them may be
// delivered again. To limit the wait, use [Client.Shutdown].
func (s *Subscription[T]) Close() error {
	s.mu.update(func() { s.looping, s.awaitsOpen = false, false }) // the caller may be the loop
	return s.close()
}

// loop reuses a buffer for its batches, unless that is nil.
func (s *Subscription[T]) loop(ctx context.Context, limit int, buffer []Message[T], yield func([]Message[T], error) bool) {
	if s.reading.Swap(true) {
		yield(nil, errConcurrentRead)
		return
	}
	defer s.reading.Store(false)
	s.mu.update(func() { s.looping = true })
	defer s.mu.update(func() { s.looping, s.withheld = false, s.withheld || !s.manualAck }) // after a break or a panic
	for more := true; more; {
		batch, err := s.next(ctx, limit, buffer)
		if err != nil && ignoreEnd(ctx, err) == nil || !yield(batch, err) {
			return
		}
		if err != nil {
			s.mu.update(func() { more = batch != nil && (len(s.current) == 0 || s.current[0].state != open) })
		}
	}
}

// ignoreEnd returns nil for the errors with which reading ends normally.
func ignoreEnd(ctx context.Context, err error) error {
	if err == errSubscriptionClosed || err == ctx.Err() {
		return nil
	}
	return err
}

// next decodes the values without the lock, because a codec may be slow.
func (s *Subscription[T]) next(ctx context.Context, limit int, buffer []Message[T]) ([]Message[T], error) {
	batch, err := s.read(ctx, max(limit, 1), buffer)
	for i := range batch {
		if err = s.codec.decode(&batch[i]); err == nil {
			continue
		}
		s.mu.update(func() {
			s.putBack(max(i, 1))
			s.withheld = i == 0
		})
		if i == 0 {
			return batch[:1], err
		}
		return batch[:i], nil
	}
	return batch, err
}

func (s *Subscription[T]) read(ctx context.Context, limit int, batch []Message[T]) ([]Message[T], error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.beginRead(ctx); err != nil {
		return nil, err
	}
	for !s.fillCurrent(limit) {
		s.isWaiting = true
		_ = s.mu.await(ctx, func() bool { return len(s.chunks) > 0 || s.closing || s.err != nil || s.sendFailure != nil })
		if s.isWaiting = false; s.closing {
			return nil, errSubscriptionClosed
		} else if err := cmp.Or(s.takeSendFailure(), s.err, ctx.Err()); err != nil {
			return nil, err
		}
	}
	batch = slices.Grow(batch, len(s.current))
	for i := range s.current {
		batch = append(batch, messageOf[T](&s.current[i]))
	}
	return batch, nil
}

func messageOf[T any](d *delivery) Message[T] {
	return Message[T]{
		Topic: d.track.topic, Position: Position{d.track.partition, d.offset}, Key: d.key, Raw: d.value,
		Headers: d.headers, Timestamp: time.UnixMilli(d.timestampMs), origin: d.holding,
	}
}

// The remaining methods require the lock.

// beginRead ends the work on the current deliveries, and reports what stops a read.
func (s *Subscription[T]) beginRead(ctx context.Context) error {
	if s.transacting {
		if err := s.mu.await(ctx, func() bool { return !s.transacting }); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		s.withheld = s.withheld || !s.manualAck // the application may have abandoned its work
		return err
	}
	for i := range s.current {
		if h := s.current[i].holding; s.withheld && h.state == open {
			s.rewind(h)
		} else if !s.manualAck {
			s.finish(h)
		}
	}
	s.clearCurrent()
	switch {
	case s.closing:
		return errSubscriptionClosed
	case s.sendFailure != nil:
		return s.takeSendFailure()
	case s.isStale:
		s.endStream(errAgain)
	}
	return s.err
}

func (s *Subscription[T]) fillCurrent(limit int) bool {
	outputs := outputs{sends: s.client.sends.begin()}
	for len(s.current) < limit {
		var d delivery
		if len(s.returned) > 0 {
			d, s.returned[0], s.returned = s.returned[0], delivery{}, s.returned[1:]
		} else if !s.take(&d) {
			break
		}
		if d.state == queued {
			s.handOut(d.holding, outputs)
			s.current = append(s.current, d)
		}
	}
	return len(s.current) > 0
}

func (s *Subscription[T]) finishCurrent() {
	for _, d := range s.current {
		s.finish(d.holding)
	}
	s.clearCurrent()
}

func (s *Subscription[T]) clearCurrent() {
	clear(s.current) // frees the records
	s.current, s.withheld = s.current[:0], false
}

// putBack keeps only the first current deliveries. The application has not seen the others.
func (s *Subscription[T]) putBack(keep int) {
	keep = min(keep, len(s.current))
	mustGiveBack := s.recalled || s.isStale
	for _, d := range s.current[keep:] {
		if d.state == open {
			d.state, mustGiveBack = queued, mustGiveBack || d.source.stream != s.stream
			s.openRecords--
		}
	}
	s.returned, s.current = slices.Concat(s.current[keep:], s.returned), s.current[:keep]
	if mustGiveBack {
		s.markStale()
	}
}

// awaitOutputs waits for the sends of a transaction's inputs, and of the earlier messages that it
// also acknowledges.
func (s *Subscription[T]) awaitOutputs(ctx context.Context, inputs []delivery) (err error) {
	if i := slices.IndexFunc(inputs, func(d delivery) bool { return d.state == open }); i >= 0 {
		outputs := inputs[i].outputs // the same for the whole batch
		s.client.sends.end(&outputs.sends)
		if s.unlocked(func() { err = outputs.wait(ctx) }); err != nil {
			return err
		}
	}
	err = s.mu.await(ctx, func() bool {
		return s.err != nil || !slices.ContainsFunc(inputs, func(d delivery) bool { return d.track.isAwaitingOutputs() })
	})
	return cmp.Or(err, s.takeSendFailure(), s.err)
}

func (s *Subscription[T]) unlocked(f func()) {
	s.mu.Unlock()
	defer s.mu.Lock()
	f()
}

// bounds describes deliveries by the first and the last one of each run with the same cursor.
func bounds(inputs []delivery) (acks []*pb.Acknowledgement) {
	for i, d := range inputs {
		if i == 0 || i == len(inputs)-1 || inputs[i-1].source != d.source || inputs[i+1].source != d.source {
			acks = append(acks, d.acknowledgement())
		}
	}
	return acks
}
