package logcluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"math"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	maxLeasesPerRequest = 1_000
	pollDuration        = 5 * time.Second
	sweepInterval       = 50 * time.Millisecond
	// receiveGrace lets a young Receive end at a stop, so that its jobs are released instead of expiring.
	receiveGrace = time.Second

	prefetchHorizon = 200 * time.Millisecond
	maxPrefetch     = 4_000
	maxWaitingTime  = time.Second
	maxWaitingBytes = 32 << 20
	maxUnsettled    = 8_000 // leases besides those of running handlers
	// A worker that prefetches so many jobs has up to maxReceives calls in flight.
	largePrefetch, maxReceives = 200, 3
)

// WorkConfig says which queue [Work] processes. Topic and Group are required.
type WorkConfig struct {
	Topic string
	Group string
	// Concurrency is how many handlers run at a time. The default is 1.
	Concurrency int
	// Lease is how long the jobs of a crashed worker stay hidden. The default is the queue's lock
	// duration. Leases are extended while their handlers run.
	Lease time.Duration
	// TimeLimit fails a job whose handler runs longer, and frees its slot even if the handler never
	// returns. The queue's own limit also applies. By default, there is none.
	TimeLimit time.Duration
}

// A Handler processes a job of [Work].
type Handler[T any] func(context.Context, *Job[T]) error

// Work calls handler for the jobs of a queue until ctx ends, the client is closed, or a permanent
// error occurs. It then waits for the running handlers, and returns nil unless something has failed.
//
// A job is acknowledged if its handler returns nil, and retried after an error or a panic. An
// undecodable job is rejected. The handler's context has the values of ctx, but is cancelled only
// by [Client.Shutdown], or with the cause [ErrLeaseExpired] or [ErrTimeLimitExceeded]. After that,
// returning nil does not acknowledge the job.
//
// The acknowledgement waits for all sends that the client has made meanwhile. If one fails, the job is
// retried, unless [Result.Wait] or its handler's [Producer.Flush] has taken that failure. If the send had
// another handler's context, the job returns to the queue at once, and no failure is counted.
//
// The queue's retry rules and dead letters see an error's class. That is the Name of a text that
// begins with "Name: ". Otherwise, the first error in the chain that has a method ErrorName() string
// or an exported type gives it its name.
func Work[T any](ctx context.Context, client *Client, codec Codec[T], config WorkConfig, handler Handler[T]) error {
	if config.TimeLimit < 0 {
		return refusal(ErrInvalidConfig, "TimeLimit must not be negative, but is %v", config.TimeLimit)
	}
	w := &worker{client: client, config: config, held: map[*lease]struct{}{}}
	w.settler.worker, w.slots.concurrency = w, min(max(config.Concurrency, 1), math.MaxInt32-maxUnsettled)
	w.info = &pb.WorkerInfo{
		Id: rand.Text(), Process: processName(), Concurrency: int32(w.slots.concurrency), TimeLimitMs: config.TimeLimit.Milliseconds(),
	}
	w.handle = func(l *lease) error {
		job := &Job[T]{DeliveryCount: int(l.DeliveryCount), queue: l,
			Topic: config.Topic, Position: Position{l.Partition, l.Record.GetOffset()}, Key: l.Record.GetKey(), Raw: l.Record.GetValue(),
			Headers: headersFromProto(l.Record.GetHeaders()), Timestamp: time.UnixMilli(l.Record.GetTimestampMs()),
		}
		if err := codec.decode(&job.Message); err != nil {
			return rejection{err}
		}
		return handler(client.config.Propagator.context(l.ctx, job.Headers), job)
	}
	return w.run(ctx)
}

// A worker is the part of [Work] that does not depend on the type of the values.
type worker struct {
	client   *Client
	config   WorkConfig
	info     *pb.WorkerInfo
	handle   func(*lease) error
	ctx      context.Context // ends when the worker stops taking jobs
	stop     context.CancelFunc
	handlers context.Context // the parent of their contexts

	mu                  monitor
	held                map[*lease]struct{}
	waiting             []*lease
	waitingBytes        int
	slots               slots
	settler             settler
	receives, requested int // the calls in flight, and how many jobs they may return
	failure             error

	mayPrefetch, hasBacklog bool          // by the latest response
	handlerTime             time.Duration // a moving average
	finished                int           // handlers since jobs last waited too long
}

func (w *worker) run(ctx context.Context) (err error) {
	if w.client.ctx.Err() != nil {
		return errClientClosed
	}
	handlers, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(nil)
	w.ctx, w.stop = context.WithCancel(ctx)
	w.handlers = handlers
	defer w.stop()
	ended := make(chan struct{})
	defer w.client.track(&w.client.readers, func() error {
		w.stop()
		<-ended
		return err
	})()
	defer close(ended)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dispatch()
	for w.ctx.Err() == nil || len(w.held) > 0 || w.receives > 0 {
		if w.client.ctx.Err() != nil {
			abort(ErrClosed)
			return cmp.Or(w.failure, w.unconfirmed())
		}
		w.pause()
		w.sweep(time.Now())
	}
	return w.failure
}

// pause waits for the next sweep, or for the end of the worker.
func (w *worker) pause() {
	if w.ctx.Err() == nil {
		w.mu.Unlock()
		sleep(w.ctx, sweepInterval)
		w.mu.Lock()
		return
	}
	for len(w.waiting) > 0 {
		w.nextWaiting().release()
	}
	limit, cancel := context.WithTimeout(w.client.ctx, sweepInterval)
	defer cancel()
	_ = w.mu.await(limit, func() bool { return len(w.held) == 0 && w.receives == 0 })
}

func (w *worker) receive(count int) {
	request, response := &pb.ReceiveRequest{
		Group: w.config.Group, Topic: w.config.Topic, AttemptId: rand.Text(), Worker: w.info,
		MaxRecords: int32(count), LeaseMs: millis(w.config.Lease), MaxWaitMs: millis(pollDuration),
	}, &pb.ReceiveResponse{}
	ctx, cancel := context.WithCancel(w.client.ctx)
	defer cancel()
	graceEnd := time.Now().Add(receiveGrace)
	defer context.AfterFunc(w.ctx, func() {
		sleep(ctx, time.Until(graceEnd))
		cancel()
	})()
	err := w.client.retry(ctx, forever, func(op *operation) error {
		defer func() { request.IsRetry = true }()
		return op.call(pb.MessagingService_Receive_FullMethodName, request, response)
	})
	w.mu.update(func() {
		w.receives, w.requested = w.receives-1, w.requested-count
		if err == nil {
			w.accept(response)
		} else if w.ctx.Err() == nil && ctx.Err() == nil {
			w.fail(err)
		}
		w.dispatch()
	})
}

func (w *worker) runHandler(l *lease) {
	protect(func() error { return w.handle(l) }, func(err error) {
		l.outputs.own.returned.Store(true)
		var action *pb.ReceiptAction
		if err != nil {
			l.warn("logcluster: job failed", err)
			action = failureAction(err)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.slots.leave(l.stage == leaseOver); l.stage != leaseOver {
			w.measure(time.Since(l.since))
			l.conclude(action)
		}
		w.dispatch()
	})
}

// The remaining methods require the lock.

func (w *worker) fail(err error) {
	w.failure = cmp.Or(w.failure, err)
	w.stop()
}

func (w *worker) unconfirmed() error {
	if len(w.held) == 0 {
		return nil
	}
	return refusal(ErrClosed, "%d jobs of %s are unconfirmed, and may be delivered again", len(w.held), w.config.Topic).
		withDefinite(false)
}

func (w *worker) forget(l *lease) {
	if delete(w.held, l); len(w.held) == 0 {
		w.mu.broadcast()
	}
}

func (w *worker) accept(response *pb.ReceiveResponse) {
	if w.hasBacklog = len(response.Leases) > 0; !w.hasBacklog {
		return
	}
	w.mayPrefetch = response.MayPrefetch
	now, duration, timeLimit := time.Now(), fromMillis(response.LeaseMs), fromMillis(response.TimeLimitMs)
	if own := w.config.TimeLimit; own > 0 && (timeLimit == 0 || own < timeLimit) {
		timeLimit = own
	}
	for _, received := range response.Leases {
		l := &lease{RecordLease: received, worker: w, duration: duration, timeLimit: timeLimit, since: now, until: now.Add(duration)}
		w.held[l] = struct{}{}
		if !w.mayPrefetch {
			l.after = w.settler.submitted // this job may crash the process
		}
		if w.ctx.Err() != nil || !w.mayPrefetch && len(w.waiting) >= w.slots.free() {
			l.release()
		} else {
			w.waiting, w.waitingBytes = append(w.waiting, l), w.waitingBytes+l.size()
		}
	}
}

// dispatch starts the handlers and the Receive calls for which there is room.
func (w *worker) dispatch() {
	if w.ctx.Err() != nil || w.client.ctx.Err() != nil {
		return
	}
	for len(w.waiting) > 0 && w.slots.free() > 0 && w.waiting[0].after <= w.settler.answered {
		l, now := w.nextWaiting(), time.Now()
		if l.ended || !now.Before(l.until) {
			l.release()
			continue
		}
		l.stage, l.since = leaseRunning, now
		l.ctx, l.cancel = context.WithCancelCause(w.handlers)
		l.ctx, l.outputs = w.client.startHandler(l.ctx)
		w.slots.running++
		go w.runHandler(l)
	}
	for count := w.demand(); count > 0; count = w.demand() {
		w.receives, w.requested = w.receives+1, w.requested+count
		go w.receive(count)
	}
}

// demand returns how many jobs to ask for now.
func (w *worker) demand() int {
	prefetch := w.prefetch()
	isOverlapping := w.hasBacklog && prefetch >= largePrefetch
	if w.receives >= maxReceives || w.receives > 0 && !isOverlapping || w.waitingBytes >= maxWaitingBytes {
		return 0
	}
	room := w.slots.concurrency + maxUnsettled - len(w.held)
	count := min(w.slots.free()+prefetch-len(w.waiting), room) - w.requested
	if (w.receives > 0 || len(w.waiting) > 0) && count < prefetch/4 {
		return 0 // a larger call later costs the broker less
	}
	return min(count, maxLeasesPerRequest)
}

// prefetch returns how many jobs the worker will soon start. It at most doubles in each round trip.
func (w *worker) prefetch() int {
	if !w.mayPrefetch {
		return 0
	}
	soon := float64(w.slots.concurrency) * float64(prefetchHorizon) / float64(max(w.handlerTime, 1))
	return min(int(min(soon, maxPrefetch)), w.finished)
}

func (w *worker) measure(handlerTime time.Duration) {
	w.finished = min(w.finished+1, maxPrefetch)
	w.handlerTime += (handlerTime - w.handlerTime) / time.Duration(min(w.finished, 16))
}

func (w *worker) nextWaiting() *lease {
	l := w.waiting[0]
	w.waiting[0], w.waiting, w.waitingBytes = nil, w.waiting[1:], w.waitingBytes-l.size()
	return l
}

func (w *worker) sweep(now time.Time) {
	for len(w.waiting) > 0 && now.Sub(w.waiting[0].since) >= maxWaitingTime {
		w.nextWaiting().release()
		w.finished = 0
	}
	for l := range w.held {
		l.keep(now)
	}
	w.dispatch()
}
