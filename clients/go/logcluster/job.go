package logcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

// A Job is a record that a worker has leased from a queue. The first successful call to Ack, Retry,
// Reject or Transact decides its outcome durably, whatever the handler returns. If there were only
// unsuccessful calls, the job is retried.
type Job[T any] struct {
	Message[T]
	DeliveryCount int // 1 for the first delivery

	client    *Client
	queue     WorkConfig
	lease     *pb.RecordLease
	ctx, held context.Context         // the handler's, and one that ends with the lease
	cancel    context.CancelCauseFunc // ends ctx
	end       context.CancelFunc      // ends held
	expiry    *time.Timer             // calls end
	until     chan time.Time          // the end of the lease; taken out during an extension
	decided   atomic.Bool             // an outcome is stored, or on its way
	failure   error                   // why the last outcome was not stored; guarded by decided
}

// Ack finishes the job.
func (j *Job[T]) Ack(ctx context.Context) error {
	return j.decide(func() error { return j.settle(ctx, pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE, nil, "") })
}

// Retry counts a failed delivery, and returns the job to the queue after delay. To use the queue's
// backoff instead, return an error from the handler.
func (j *Job[T]) Retry(ctx context.Context, delay time.Duration) error {
	ms := max(delay.Milliseconds(), 0)
	return j.decide(func() error { return j.settle(ctx, pb.SettleAction_SETTLE_ACTION_RETRY, &ms, "") })
}

// Reject gives up on the job, which becomes a dead letter if the queue has them.
func (j *Job[T]) Reject(ctx context.Context, reason string) error {
	return j.decide(func() error { return j.settle(ctx, pb.SettleAction_SETTLE_ACTION_REJECT, nil, reason) })
}

// Transact writes the outputs and finishes the job atomically. It returns false without an error
// if the lease is lost.
func (j *Job[T]) Transact(ctx context.Context, outputs ...Output) (committed bool, err error) {
	receipts := []*pb.QueueReceipt{{Group: j.queue.Group, Topic: j.queue.Topic, Receipt: j.lease.Receipt}}
	err = j.decide(func() error {
		if committed, err = j.client.transact(ctx, &pb.TransactRequest{Receipts: receipts}, outputs); committed {
			return nil
		}
		return cmp.Or[error](err, errLeaseExpired)
	})
	if err == errLeaseExpired {
		return false, nil
	}
	return committed, err
}

// Extend makes the lease last for at least d from now, also if the worker loses its connection.
func (j *Job[T]) Extend(ctx context.Context, d time.Duration) (err error) {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case until := <-j.until:
		if wanted := time.Now().Add(d); wanted.After(until) {
			if err = j.settle(ctx, pb.SettleAction_SETTLE_ACTION_EXTEND, new(d.Milliseconds()), ""); err == nil {
				until = wanted
			} else if errors.Is(err, ErrLeaseExpired) {
				until = time.Now()
			}
			j.expiry.Reset(time.Until(until))
		}
		j.until <- until
		return err
	}
}

// hold creates the handler's context, and extends the lease until it is lost or release is called.
func (j *Job[T]) hold(ctx context.Context, lease time.Duration) (release func()) {
	j.ctx, j.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	j.held, j.end = context.WithCancel(j.ctx)
	j.expiry, j.until = time.AfterFunc(lease, j.end), make(chan time.Time, 1)
	j.until <- time.Now().Add(lease)
	go func() {
		for next := time.Now().Add(lease / 3); sleep(j.held, time.Until(next)); {
			next = time.Now().Add(lease / 3)
			_ = j.Extend(j.held, lease) // if it keeps failing, the lease expires
		}
		j.expiry.Stop()
		j.cancelIfLost()
	}()
	unbind := context.AfterFunc(j.client.ctx, func() { j.cancel(ErrClosed) })
	return func() { unbind(); j.cancel(nil) }
}

// cancelIfLost spares a decided job, whose own outcome may have ended the lease.
func (j *Job[T]) cancelIfLost() {
	if j.held.Err() != nil && !j.decided.Load() {
		j.cancel(errLeaseExpired)
	}
}

// run calls the handler, and settles the job unless the handler has. If that fails, it calls unsettled.
func (j *Job[T]) run(codec Codec[T], handler Handler[T], unsettled func(*Error)) {
	warn := func(message string, err error) {
		j.client.config.Logger.WarnContext(j.ctx, message, "group", j.queue.Group, "topic", j.queue.Topic,
			"partition", j.lease.Partition, "offset", j.lease.Record.Offset, "error", err)
	}
	action, err := pb.SettleAction_SETTLE_ACTION_RETRY, errors.New("the handler called runtime.Goexit")
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
		}
		if err != nil {
			warn("logcluster: job failed", err)
		}
		outcome := j.decide(func() error {
			// A handler that returns after its cancellation may not have done its work.
			if err = cmp.Or(err, j.failure, context.Cause(j.ctx)); err != nil {
				return j.settle(j.client.ctx, action, nil, fmt.Sprint(err))
			}
			return j.settle(j.client.ctx, pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE, nil, "")
		})
		if e, ok := outcome.(*Error); ok && e != errSettled {
			warn("logcluster: job not settled, and may be delivered again", e)
			unsettled(e)
		}
	}()
	message, undecodable := codec.decode(j.queue.Topic, j.lease.Partition, j.lease.Record)
	if j.Message = message; undecodable != nil {
		action, err = pb.SettleAction_SETTLE_ACTION_REJECT, undecodable
	} else {
		sends := &jobSends{unseen: map[*Result]error{}}
		err = sends.finish(j.ctx, handler(context.WithValue(j.ctx, sendsKey{}, sends), j))
	}
}

// decide stores an outcome, unless another one is stored or on its way.
func (j *Job[T]) decide(store func() error) error {
	if j.decided.Swap(true) {
		return errSettled
	}
	err := store()
	if err == nil {
		j.end()
		return nil
	}
	j.failure = err
	j.decided.Store(false)
	j.cancelIfLost()
	return err
}

func (j *Job[T]) settle(ctx context.Context, action pb.SettleAction, delayMs *int64, reason string) error {
	reason = strings.ToValidUTF8(reason[:min(len(reason), maxReasonBytes)], "\uFFFD")
	request, response := &pb.SettleRequest{Group: j.queue.Group, Topic: j.queue.Topic}, &pb.SettleResponse{}
	request.Actions = []*pb.ReceiptAction{{Receipt: j.lease.Receipt, Action: action, DelayMs: delayMs, Reason: reason}}
	return j.client.retry(ctx, j.client.config.Timeout, func(op *operation) error {
		if err := op.call(pb.MessagingService_Settle_FullMethodName, request, response); err != nil {
			return err
		}
		switch outcome := response.Outcomes[0]; {
		case outcome == pb.ReceiptOutcome_RECEIPT_OUTCOME_DONE,
			outcome == pb.ReceiptOutcome_RECEIPT_OUTCOME_FINISHED && action != pb.SettleAction_SETTLE_ACTION_EXTEND:
			return nil
		case outcome == pb.ReceiptOutcome_RECEIPT_OUTCOME_TOO_LONG:
			return refusal(ErrInvalidRequest, "an extension cannot be longer than 12 hours")
		}
		return errLeaseExpired
	})
}
