package logcluster

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"slices"
	"time"
)

const (
	// maxGapTime limits how long a stop or a recall keeps starting records, so that none is repeated.
	maxGapTime                   = 5 * time.Second
	minRetryDelay, maxRetryDelay = 100 * time.Millisecond, 30 * time.Second
)

// ProcessConfig configures [Subscription.Process]. All fields are optional.
type ProcessConfig[T any] struct {
	// Concurrency is how many handlers run at a time. The default is 1.
	Concurrency int
	// Retry decides whether the handler is called again after its attempt, counted from 1, has failed.
	// The pause grows from 100 ms to 30 s, and delays only the message's key. To skip the message
	// instead, call its Ack and return true. By default, an error ends Process.
	Retry func(message Message[T], err error, attempt int) bool
	// TimeLimit cancels a handler that runs longer, and counts as the error [ErrTimeLimitExceeded].
	// From then on, the handler counts as ended, whether or not it has returned.
	TimeLimit time.Duration
}

// Process calls handler for each message until ctx ends or the subscription is closed, and then
// returns nil. Messages with the same topic, partition and key run one after the other, in order.
// Others run concurrently.
//
// A message is acknowledged when its handler returns nil and the sends that the client has made
// meanwhile are stored. An error or panic that is not retried, an undecodable message and a failed send
// end Process with that error. The message is then delivered again. If the failed send had another
// handler's context, the handler is only called again, which counts as no attempt.
//
// Before it returns, Process waits for the running handlers, so a handler must not call Close. Their
// contexts have the values of ctx, but are cancelled only by the time limit or [Client.Shutdown].
func (s *Subscription[T]) Process(ctx context.Context, config ProcessConfig[T], handler func(context.Context, Message[T]) error) error {
	if config.TimeLimit < 0 {
		return refusal(ErrInvalidConfig, "TimeLimit must not be negative, but is %v", config.TimeLimit)
	} else if s.reading.Swap(true) {
		return errConcurrentRead
	}
	defer s.reading.Store(false)
	p := &processor{
		subscriber: s.subscriber, timeLimit: config.TimeLimit, slots: slots{concurrency: max(config.Concurrency, 1)},
		keys: map[recordKey][]*task{}, retries: map[*task]*time.Timer{},
	}
	p.handle = func(ctx context.Context, d delivery) error {
		message := messageOf[T](&d)
		if err := s.codec.decode(&message); err != nil {
			return err
		}
		return handler(s.client.config.Propagator.context(ctx, message.Headers), message)
	}
	p.retry = func(d delivery, err error, attempt int) bool {
		if config.Retry == nil {
			return false
		}
		message := messageOf[T](&d)
		_ = s.codec.decode(&message) // err is then this error
		return config.Retry(message, err, attempt)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.beginRead(ctx); err != nil {
		return ignoreEnd(ctx, err)
	}
	if len(s.returned) > 0 {
		s.returned = nil
		s.markStale()
		s.endStream(errAgain)
	}
	return p.run(ctx)
}

type recordKey struct {
	topicPartition
	key string
}

type task struct {
	delivery
	order uint64
}

func (t *task) recordKey() recordKey { return recordKey{t.track.topicPartition, string(t.key)} }

// giveBack gives up a queued task, with the later records of its key.
func (t *task) giveBack() {
	i, _ := t.track.search(t.offset)
	t.track.giveBack(i)
}

// A taskHeap yields the oldest task, which keeps the unacknowledged part of each partition short.
type taskHeap []*task

func (h taskHeap) Len() int           { return len(h) }
func (h taskHeap) Less(i, j int) bool { return h[i].order < h[j].order }
func (h taskHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *taskHeap) Push(t any)        { *h = append(*h, t.(*task)) }

func (h *taskHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return t
}

// A processor runs one call of Process. The subscriber's lock guards it.
type processor struct {
	*subscriber
	handle    func(context.Context, delivery) error
	retry     func(d delivery, err error, attempt int) bool
	timeLimit time.Duration
	ctx       context.Context // stops the processor
	handlers  context.Context // the parent of their contexts

	slots    slots
	runnable taskHeap
	keys     map[recordKey][]*task // for each key with a runnable, running or retried task: those that follow it
	retries  map[*task]*time.Timer
	gapsEnd  time.Time // zero unless gaps are being filled
	stopping bool
	failure  error
}

func (p *processor) run(ctx context.Context) error {
	handlers, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(ErrClosed)
	p.ctx, p.handlers, p.processor = ctx, handlers, p
	defer p.mu.broadcast()
	defer context.AfterFunc(ctx, func() { p.mu.update(func() {}) })()
	// The supervisor's ticks wake this loop too.
	err := p.mu.await(p.client.ctx, func() bool {
		if failure := cmp.Or(p.takeSendFailure(), ignoreEnd(ctx, p.err)); failure != nil {
			p.fail(failure)
		}
		if !p.gapsEnd.IsZero() && !time.Now().Before(p.gapsEnd) {
			if p.gapsEnd = (time.Time{}); p.recalled || p.stopping {
				p.giveBack()
			}
		}
		p.admit()
		p.dispatch()
		return p.stopping && p.slots.running == 0 && len(p.runnable) == 0
	})
	if err != nil {
		p.fail(refusal(ErrClosed, "%d handlers have not finished, and their messages will be delivered again",
			p.slots.running).withDefinite(false))
	}
	p.markStale()
	p.processor = nil
	return p.failure
}

func (p *processor) canTake() bool { return !p.stopping && p.slots.free() > 0 }

func (p *processor) fail(err error) {
	if p.failure == nil {
		p.failure, p.stopping = err, true
		p.markStale()
	}
}

func (p *processor) admit() {
	for d := (delivery{}); !p.stopping && p.take(&d); {
		p.tasks++
		t := &task{d, p.tasks}
		if t.key != nil {
			key := t.recordKey()
			following, isTaken := p.keys[key]
			if isTaken {
				p.keys[key] = append(following, t)
				continue
			}
			p.keys[key] = nil
		}
		heap.Push(&p.runnable, t)
	}
}

// releaseKey lets the next task of a key run.
func (p *processor) releaseKey(t *task) {
	if t.key == nil {
		return
	}
	key := t.recordKey()
	following := p.keys[key]
	if len(following) == 0 {
		delete(p.keys, key)
		return
	}
	heap.Push(&p.runnable, following[0])
	following[0], p.keys[key] = nil, following[1:]
}

func (p *processor) dispatch() {
	if !p.stopping && (p.ctx.Err() != nil || p.closing) {
		p.stopping = true
		p.windDown(maxGapTime)
	}
	for len(p.runnable) > 0 && (p.slots.free() > 0 || p.runnable[0].state != queued) {
		if t := heap.Pop(&p.runnable).(*task); t.state != queued {
			p.releaseKey(t) // it has been given back
		} else {
			ctx, cancel := context.WithCancelCause(p.handlers)
			ctx, outputs := p.client.startHandler(ctx)
			outputs.own.task = t
			p.handOut(t.holding, outputs)
			p.slots.running++
			go p.attempt(ctx, cancel, t, t.delivery, outputs.own)
		}
	}
}

// attempt runs a handler. It does not hold the lock.
func (p *processor) attempt(ctx context.Context, cancel context.CancelCauseFunc, t *task, d delivery, own *owner) {
	var limit *time.Timer
	concluded := make(chan struct{})
	if p.timeLimit > 0 {
		limit = time.AfterFunc(p.timeLimit, func() {
			defer close(concluded)
			err := timeLimitError(p.timeLimit)
			cancel(err)
			p.conclude(t, d, err, true)
		})
	}
	protect(func() error { return p.handle(ctx, d) }, func(err error) {
		own.returned.Store(true)
		if limit == nil || limit.Stop() {
			err = cmp.Or(err, context.Cause(ctx))
			cancel(nil)
			p.conclude(t, d, err, false)
			return
		}
		<-concluded
		p.mu.update(func() { p.slots.leave(true) })
	})
}

// conclude takes the result of an attempt. It does not hold the lock while it asks the application.
func (p *processor) conclude(t *task, d delivery, err error, isAbandoned bool) {
	attempt := int(d.retries) + 1
	mayRetry := err != nil && p.handlers.Err() == nil && p.retry(d, err, attempt)
	if mayRetry {
		p.client.config.Logger.WarnContext(p.handlers, "logcluster: message failed", "group", p.options.Group,
			"topic", d.track.topic, "partition", d.track.partition, "offset", d.offset, "attempt", attempt, "error", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if isAbandoned {
		p.slots.abandon(p.client)
	} else {
		p.slots.leave(false)
	}
	switch {
	case err == nil:
		p.finish(t.holding)
		p.releaseKey(t)
	case t.state != open:
		p.releaseKey(t)
	default:
		p.postpone(t, mayRetry)
	}
	if err != nil && !mayRetry && p.processor == p {
		p.fail(err)
	}
	if p.dispatch(); p.stopping {
		p.mu.broadcast()
	}
}

// postpone schedules the next attempt of a failed task, or gives it back.
func (p *processor) postpone(t *task, mayRetry bool) {
	t.holding = t.track.renew(t.holding, queued)
	t.retries++
	if !mayRetry || !p.mayRunAgain(t) {
		t.giveBack()
		p.releaseKey(t)
		return
	}
	delay := min(minRetryDelay<<min(t.retries-1, 20), maxRetryDelay)
	p.retries[t] = time.AfterFunc(delay, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if _, isWaiting := p.retries[t]; isWaiting {
			delete(p.retries, t)
			heap.Push(&p.runnable, t)
			p.dispatch()
		}
	})
}

func (p *processor) mayRunAgain(t *task) bool {
	// Until this stream delivers the partition, it may belong to another member.
	isAssigned := t.source.stream == p.stream || slices.ContainsFunc(t.track.held, func(h *holding) bool {
		return h.source.stream == p.stream
	})
	return isAssigned && !p.stopping && !p.recalled
}

// repeat queues a finished record again, ahead of the later ones of its key that have not started.
func (p *processor) repeat(h *holding) {
	t := new(*h.outputs.own.task) // a copy, because a handler that has called Ack may still be running
	if t.holding = h.track.renew(h, queued); !p.mayRunAgain(t) {
		t.giveBack()
		return
	}
	key := t.recordKey()
	following, isTaken := p.keys[key]
	if t.key == nil || !isTaken {
		if heap.Push(&p.runnable, t); t.key != nil {
			p.keys[key] = nil
		}
		return
	}
	isSuccessor := func(other *task) bool {
		return other.order > t.order && other.track == t.track && other.key != nil && bytes.Equal(other.key, t.key)
	}
	if i := slices.IndexFunc(p.runnable, isSuccessor); i >= 0 {
		t, p.runnable[i] = p.runnable[i], t
		heap.Fix(&p.runnable, i)
	}
	i, _ := slices.BinarySearchFunc(following, t, func(a, b *task) int { return cmp.Compare(a.order, b.order) })
	p.keys[key] = slices.Insert(following, i, t)
}

// dropRetries forgets the waiting retries of tasks that have been given back.
func (p *processor) dropRetries() {
	for t, timer := range p.retries {
		if t.state != queued {
			timer.Stop()
			delete(p.retries, t)
			p.releaseKey(t)
		}
	}
}

// windDown keeps only the queued records that lie below a started one, and only for a limited time.
// Each partition can then be acknowledged up to its last started record.
func (p *processor) windDown(limit time.Duration) {
	if end := time.Now().Add(limit); p.gapsEnd.IsZero() || end.Before(p.gapsEnd) {
		p.gapsEnd = end
	}
	for _, t := range p.tracks {
		keep := len(t.held)
		for keep > 0 && t.held[keep-1].state != open && t.held[keep-1].state != finished {
			keep--
		}
		isGap := func(h *holding) bool { return h.state == missing || h.state == queued && h.retries > 0 }
		if gap := slices.IndexFunc(t.held[:keep], isGap); gap >= 0 {
			keep = gap
		}
		t.giveBack(keep)
	}
	p.dropRetries()
}
