package logcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	maxLeasesPerRequest = 1_000
	pollDuration        = 5 * time.Second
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
}

// A Job is a record that a worker has leased from a queue. The first call to Ack, Retry or Reject
// decides its fate, whatever the handler returns. These methods wait until the decision is durable;
// if their context ends first, it is still sent.
type Job[T any] struct {
	Received[T]
	DeliveryCount int // 1 for the first delivery
	*lease
}

// Ack finishes the job.
func (j *Job[T]) Ack(ctx context.Context) error {
	return j.settle(ctx, &pb.ReceiptAction{Action: actionAcknowledge})
}

// Retry counts a failed delivery, and returns the job to the queue after delay. To use the queue's
// backoff instead, return an error from the handler.
func (j *Job[T]) Retry(ctx context.Context, delay time.Duration) error {
	return j.settle(ctx, &pb.ReceiptAction{Action: actionRetry, DelayMs: new(max(delay.Milliseconds(), 0))})
}

// Reject gives up on the job, which becomes a dead letter if the queue has them.
func (j *Job[T]) Reject(ctx context.Context, reason string) error {
	return j.settle(ctx, &pb.ReceiptAction{Action: actionReject, Reason: reason})
}

// Extend makes the lease end d from now. Automatic extensions resume shortly before then.
func (j *Job[T]) Extend(ctx context.Context, d time.Duration) error {
	if d < time.Millisecond {
		return refusal(ErrInvalidRequest, "an extension must be at least 1ms, not %v", d)
	}
	return j.settle(ctx, extension(d))
}

// Work calls handler for the jobs of a queue until ctx ends, the client is closed, or a permanent
// error occurs. It then waits for the running handlers, and returns nil unless something has failed.
//
// A job is acknowledged if its handler returns nil, and retried after an error or a panic. An
// undecodable job is rejected. The handler's context has the values of ctx, but is cancelled only
// by [Client.Shutdown], or with the cause [ErrLeaseExpired] if the lease is lost.
func Work[T any](
	ctx context.Context, client *Client, codec Codec[T], config WorkConfig, handler func(context.Context, *Job[T]) error,
) error {
	if codec.Decode == nil || handler == nil {
		return refusal(ErrInvalidConfig, "a worker requires a handler, and a codec with a Decode function")
	}
	if config.Concurrency < 0 || config.Lease < 0 {
		return refusal(ErrInvalidConfig, "Concurrency and Lease must not be negative")
	}
	w := &worker{client: client, config: config, free: cmp.Or(config.Concurrency, 1), outbox: map[int32][]*settlement{}}
	w.handle = func(l *lease) error {
		received, err := codec.decode(config.Topic, l.granted.Partition, l.granted.Record)
		job := &Job[T]{received, int(l.granted.DeliveryCount), l}
		if err != nil {
			return errors.Join(err, job.Reject(l.ctx, err.Error()))
		}
		return handler(l.ctx, job)
	}
	ctx, w.stop = context.WithCancel(ctx)
	defer w.stop()
	done := make(chan struct{})
	defer close(done)
	if err := client.register(stageWorkers, w, func() error { w.stop(); <-done; return w.err }); err != nil {
		return err
	}
	defer client.unregister(stageWorkers, w)
	w.run(ctx)
	return w.err
}

type worker struct {
	client *Client
	config WorkConfig
	handle func(*lease) error
	stop   context.CancelFunc
	tasks  sync.WaitGroup

	mu     monitor // also guards the leases
	free   int
	outbox map[int32][]*settlement // by partition, so that an offline one does not delay the others
	err    error
}

func (w *worker) run(ctx context.Context) {
	handlers, cancel := w.client.bind(context.WithoutCancel(ctx))
	defer cancel()
	defer w.tasks.Wait()
	for {
		w.mu.Lock()
		_ = w.mu.await(ctx, func() bool { return w.free > 0 })
		free := w.free
		w.mu.Unlock()
		if ctx.Err() != nil {
			return
		}
		response, err := w.receive(ctx, free)
		if err != nil {
			w.fail(err)
			return
		}
		for _, granted := range response.Leases {
			l := w.newLease(handlers, granted, time.Duration(response.LeaseMs)*time.Millisecond)
			w.tasks.Go(func() { w.process(ctx, l) })
		}
	}
}

func (w *worker) fail(err error) {
	w.mu.update(func() { w.err = cmp.Or(w.err, err) })
	w.stop()
}

func (w *worker) receive(ctx context.Context, limit int) (*pb.ReceiveResponse, error) {
	const method = pb.MessagingService_Receive_FullMethodName
	request := &pb.ReceiveRequest{
		Group: w.config.Group, Topic: w.config.Topic, AttemptId: newUUID(),
		MaxRecords: int32(min(limit, maxLeasesPerRequest)), MaxWaitMs: millis(pollDuration),
	}
	if w.config.Lease > 0 {
		request.LeaseMs = millis(w.config.Lease)
	}
	response := &pb.ReceiveResponse{}
	r := w.client.retrier(forever)
	r.poll = pollDuration
	r.prepare = func(isRetry bool) { request.IsRetry = isRetry }
	if err := r.call(ctx, method, request, response); err == nil || ctx.Err() == nil {
		return response, err
	}
	// The cancelled call may have leased records. Fetch them so that they are released; if that
	// fails, their leases expire.
	request.MaxWaitMs, request.IsRetry = 0, true
	_ = w.client.retrier(courtesyTimeout).call(w.client.ctx, method, request, response)
	return response, nil
}

func (w *worker) process(ctx context.Context, l *lease) {
	if ctx.Err() != nil {
		w.finish(ctx, l, &pb.ReceiptAction{Action: actionRelease})
		return
	}
	err := errors.New("the handler called runtime.Goexit")
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
		}
		action := &pb.ReceiptAction{Action: actionAcknowledge}
		if err != nil {
			l.warn("logcluster: job failed", err)
			action = failedWith(err)
		}
		w.finish(ctx, l, action)
	}()
	err = w.handle(l)
}

// finish applies an action unless the handler has already decided, and frees the job's slot.
func (w *worker) finish(ctx context.Context, l *lease, action *pb.ReceiptAction) {
	w.mu.Lock()
	w.mu.until(func() bool { return !l.enlisted })
	automatic := l.end == nil
	if automatic {
		if l.aborted != nil && action.Action == actionAcknowledge {
			action = failedWith(l.aborted)
		}
		l.submit(action)
	}
	w.mu.until(l.end.isDone)
	l.renewal.Stop()
	l.expiry.Stop()
	w.mu.Unlock()
	l.cancel(nil)
	if e, ok := errors.AsType[*Error](l.end.err); ok && automatic {
		l.warn("logcluster: job not settled, and may be delivered again", e)
		if !isLost(e) && (!e.Retriable || ctx.Err() != nil) {
			w.fail(e)
		}
	}
	w.mu.update(func() { w.free++ })
}
