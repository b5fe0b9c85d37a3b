package logcluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"sync"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	maxLeasesPerRequest = 1_000
	maxReasonBytes      = 2_048
	pollDuration        = 5 * time.Second
)

var errLeaseExpired = refusal(ErrLeaseExpired, "the lease has ended, and another worker may have the job")
var errSettled = refusal(ErrInvalidRequest, "the input is already acknowledged, settled or in a transaction")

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

// A Handler processes a job of [Work].
type Handler[T any] func(context.Context, *Job[T]) error

// Work calls handler for the jobs of a queue until ctx ends, the client is closed, or a permanent
// error occurs. It then waits for the running handlers, and returns nil unless something has failed.
//
// A job is acknowledged if its handler returns nil, and retried after an error or a panic. An
// undecodable job is rejected. The handler's context has the values of ctx, but is cancelled only
// by [Client.Shutdown], or with the cause [ErrLeaseExpired] if the lease is lost. After that,
// returning nil does not acknowledge the job.
//
// The acknowledgement waits for the sends that use the handler's context. If one fails, the job is
// retried, unless [Result.Wait] or [Producer.Flush] has returned that failure to the handler.
func Work[T any](ctx context.Context, client *Client, codec Codec[T], config WorkConfig, handler Handler[T]) error {
	var mu monitor
	var failure error
	free, running := max(config.Concurrency, 1), sync.WaitGroup{}
	ctx, stop := context.WithCancel(ctx)
	fail := func(err error) {
		mu.update(func() { failure = cmp.Or(failure, err) })
		stop()
	}
	finished := make(chan struct{})
	defer client.track(&client.readers, func() error {
		stop()
		select {
		case <-finished:
			return failure
		case <-client.ctx.Done():
			return refusal(ErrClosed, "the worker for %s has not finished", config.Topic).withDefinite(false)
		}
	})()
	defer close(finished)
	for ctx.Err() == nil {
		request, response := &pb.ReceiveRequest{
			Group: config.Group, Topic: config.Topic, AttemptId: rand.Text(),
			LeaseMs: millis(config.Lease), MaxWaitMs: millis(pollDuration),
		}, &pb.ReceiveResponse{}
		mu.update(func() {
			mu.until(func() bool { return free > 0 })
			request.MaxRecords = int32(min(free, maxLeasesPerRequest))
		})
		err := client.retry(ctx, forever, func(op *operation) error {
			defer func() { request.IsRetry = true }()
			return op.call(pb.MessagingService_Receive_FullMethodName, request, response)
		})
		if err != nil && ctx.Err() == nil {
			fail(err)
		}
		mu.update(func() { free -= len(response.Leases) })
		for _, lease := range response.Leases {
			job := &Job[T]{DeliveryCount: int(lease.DeliveryCount), client: client, queue: config, lease: lease}
			running.Go(func() {
				defer mu.update(func() { free++ })
				defer job.hold(ctx, time.Duration(response.LeaseMs)*time.Millisecond)()
				job.run(codec, handler, func(e *Error) {
					if e.Name != ErrLeaseExpired && (!e.Retriable || ctx.Err() != nil) {
						fail(e)
					}
				})
			})
		}
	}
	running.Wait()
	return failure
}
