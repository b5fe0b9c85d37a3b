package logcluster

import (
	"context"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const maxExtension = 12 * time.Hour

// A Job is a record that a worker has leased from a queue. The first successful call to Ack, Retry,
// Reject or Transact decides its outcome durably, whatever the handler returns. If there were only
// unsuccessful calls, the job is retried.
//
// To test a handler without a cluster, use [RunJob].
type Job[T any] struct {
	Message[T]
	DeliveryCount int // 1 for the first delivery

	queue jobQueue
}

// A jobQueue is the worker's side of a job.
type jobQueue interface {
	settle(context.Context, *pb.ReceiptAction) error
	transact(context.Context, []Output) (bool, error)
	extend(context.Context, time.Duration) error
}

// Ack finishes the job, once the sends that it waits for are stored. If another handler's send has
// failed, it returns the job to the queue instead, and fails with [ErrLeaseExpired].
func (j *Job[T]) Ack(ctx context.Context) error {
	return j.queue.settle(ctx, &pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE})
}

// Retry counts a failed delivery, and returns the job to the queue after delay. To use the queue's
// backoff instead, return an error from the handler.
func (j *Job[T]) Retry(ctx context.Context, delay time.Duration) error {
	ms := max(delay.Milliseconds(), 0)
	return j.queue.settle(ctx, &pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_RETRY, DelayMs: &ms})
}

// Reject gives up on the job, which becomes a dead letter if the queue has them.
func (j *Job[T]) Reject(ctx context.Context, reason string) error {
	reason = shorten(reason, maxReasonBytes)
	return j.queue.settle(ctx, &pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_REJECT, Reason: reason})
}

// Transact writes the outputs and finishes the job atomically. It returns false without an error
// if the lease is lost, or the job has been returned to the queue as by [Job.Ack].
func (j *Job[T]) Transact(ctx context.Context, outputs ...Output) (committed bool, err error) {
	return j.queue.transact(ctx, outputs)
}

// Extend makes the lease last for at least d from now, also if the worker loses its connection. It
// does not change the job's time limit.
func (j *Job[T]) Extend(ctx context.Context, d time.Duration) error {
	if d > maxExtension {
		return errTooLong
	}
	return j.queue.extend(ctx, d)
}
