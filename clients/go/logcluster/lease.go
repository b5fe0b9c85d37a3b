package logcluster

import (
	"cmp"
	"context"
	"errors"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

var (
	errLeaseExpired = refusal(ErrLeaseExpired, "the lease has ended, and another worker may have the job")
	errSettled      = refusal(ErrInvalidRequest, "the input is already acknowledged, settled or in a transaction")
	errTooLong      = refusal(ErrInvalidRequest, "an extension cannot be longer than 12 hours")
)

type leaseStage uint8

const (
	leaseWaiting leaseStage = iota
	leaseRunning
	leaseOver // the handler has returned, or exceeded its time limit
)

// A lease is a job from its receipt until its outcome is stored. The worker's lock guards it.
type lease struct {
	*pb.RecordLease
	worker              *worker
	duration, timeLimit time.Duration
	after               uint64 // how many of the worker's actions must be answered before it starts

	stage   leaseStage
	since   time.Time // when it was received, and later when it started
	until   time.Time
	ctx     context.Context // the handler's
	cancel  context.CancelCauseFunc
	outputs outputs

	extending bool
	ended     bool  // it is lost or settled, and needs no more extensions
	decided   bool  // an outcome is stored, or on its way
	failure   error // why the last explicit outcome was not stored
}

func (l *lease) size() int { return len(l.Record.GetKey()) + len(l.Record.GetValue()) }

func (l *lease) settle(ctx context.Context, action *pb.ReceiptAction) error {
	return l.decide(func(outputs outputs) error {
		if action.Action == pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE {
			if err := l.awaitOutputs(ctx, outputs); err != nil {
				return err
			}
		}
		return l.submitAndWait(ctx, action, func(error) {})
	})
}

func (l *lease) transact(ctx context.Context, results []Output) (committed bool, err error) {
	w := l.worker
	request := &pb.TransactRequest{Receipts: []*pb.QueueReceipt{{Group: w.config.Group, Topic: w.config.Topic, Receipt: l.Receipt}}}
	err = l.decide(func(outputs outputs) error {
		if err := l.awaitOutputs(ctx, outputs); err != nil {
			return err
		} else if committed, err = w.client.transact(ctx, request, results); !committed {
			return cmp.Or[error](err, errLeaseExpired)
		}
		return nil
	})
	if err == errLeaseExpired || err == errOthersSend {
		return false, nil
	}
	return committed, err
}

// awaitOutputs releases the job if another handler's send has failed.
func (l *lease) awaitOutputs(ctx context.Context, outputs outputs) error {
	err := outputs.wait(ctx)
	if err != errOthersSend {
		return err
	}
	release := &pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_RELEASE}
	return cmp.Or(l.submitAndWait(ctx, release, func(error) {}), err)
}

func (l *lease) extend(ctx context.Context, d time.Duration) error {
	mu := &l.worker.mu
	mu.Lock()
	// An earlier, shorter extension could otherwise arrive last.
	err := mu.await(ctx, func() bool { return !l.extending })
	if err != nil || !time.Now().Add(d).After(l.until) {
		mu.Unlock()
		return err
	}
	action, done := l.extension(d)
	mu.Unlock()
	return l.submitAndWait(ctx, action, done)
}

// decide stores an explicit outcome, unless another one is stored or on its way.
func (l *lease) decide(store func(outputs) error) error {
	w := l.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	if l.decided || l.stage == leaseOver {
		return errSettled
	}
	l.decided = true
	outputs := l.outputs
	w.client.sends.end(&outputs.sends)
	w.mu.Unlock()
	err := store(outputs)
	w.mu.Lock()
	if l.decided, l.failure = err == nil || err == errOthersSend, err; l.decided {
		l.ended = true
	} else if l.ended {
		l.cancel(errLeaseExpired)
	}
	return err
}

func (l *lease) submitAndWait(ctx context.Context, action *pb.ReceiptAction, done func(error)) error {
	result := make(chan error, 1)
	l.worker.mu.Lock()
	l.submit(action, func(err error) {
		done(err)
		result <- err
	})
	l.worker.mu.Unlock()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// The remaining methods require the worker's lock.

func (l *lease) submit(action *pb.ReceiptAction, done func(error)) {
	action.Receipt = l.Receipt
	l.worker.settler.submit(action, done)
}

func (l *lease) extension(d time.Duration) (*pb.ReceiptAction, func(error)) {
	wanted := time.Now().Add(d)
	l.extending = true
	return &pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_EXTEND, DelayMs: new(d.Milliseconds())}, func(err error) {
		if l.extending = false; err == nil {
			l.until = wanted
		} else if errors.Is(err, ErrLeaseExpired) {
			l.lose()
		}
	}
}

// lose spares the handler of a decided job, whose own outcome may have ended the lease.
func (l *lease) lose() {
	if l.ended = true; l.stage == leaseRunning && !l.decided {
		l.cancel(errLeaseExpired)
	}
}

// keep extends the lease once a third of it has passed, and enforces the time limit.
func (l *lease) keep(now time.Time) {
	if l.stage == leaseRunning && l.timeLimit > 0 && now.Sub(l.since) >= l.timeLimit {
		err := timeLimitError(l.timeLimit)
		l.cancel(err)
		l.worker.slots.abandon(l.worker.client)
		l.warn("logcluster: job failed", err)
		l.conclude(failureAction(err))
	}
	if left := l.until.Sub(now); l.ended {
		return
	} else if left <= 0 {
		l.lose()
	} else if left <= l.duration*2/3 && !l.extending {
		l.submit(l.extension(l.duration))
	}
}

// conclude settles a job whose handler is over, unless the handler has. A nil action means success.
func (l *lease) conclude(action *pb.ReceiptAction) {
	w := l.worker
	l.stage = leaseOver
	// A handler that returns after its cancellation may not have done its work.
	if err := cmp.Or(l.failure, context.Cause(l.ctx)); action == nil && err != nil {
		action = failureAction(err)
	}
	if l.cancel(nil); l.decided {
		w.forget(l)
		return
	} else if action != nil {
		l.finish(action)
		return
	}
	w.client.sends.end(&l.outputs.sends)
	if pending, err := l.outputs.check(); pending == nil {
		l.acknowledge(err)
		return
	}
	go func(outputs outputs) {
		err := outputs.wait(w.client.ctx)
		w.mu.update(func() { l.acknowledge(err) })
	}(l.outputs)
}

func (l *lease) acknowledge(sendErr error) {
	if sendErr == nil {
		l.finish(&pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE})
		return
	} else if sendErr == errOthersSend {
		l.release()
		return
	}
	l.warn("logcluster: job failed, because a send has", sendErr)
	l.finish(failureAction(sendErr))
}

func (l *lease) finish(action *pb.ReceiptAction) {
	l.ended = true
	l.submit(action, func(err error) {
		w := l.worker
		w.forget(l)
		if e, ok := err.(*Error); ok && action.Action != pb.SettleAction_SETTLE_ACTION_RELEASE {
			l.warn("logcluster: job not settled, and may be delivered again", e)
			if e.Name != ErrLeaseExpired && (!e.Retriable || w.ctx.Err() != nil) {
				w.fail(e)
			}
		}
	})
}

func (l *lease) release() {
	l.stage = leaseOver
	l.finish(&pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_RELEASE})
}

func (l *lease) warn(message string, err error) {
	w := l.worker
	w.client.config.Logger.WarnContext(l.ctx, message, "group", w.config.Group, "topic", w.config.Topic,
		"partition", l.Partition, "offset", l.Record.GetOffset(), "error", err)
}

// A rejection is the failure of a job that no retry can help.
type rejection struct{ error }

func (r rejection) Unwrap() error { return r.error }

func failureAction(err error) *pb.ReceiptAction {
	action := &pb.ReceiptAction{Action: pb.SettleAction_SETTLE_ACTION_RETRY, Reason: reasonOf(err), Traceback: tracebackOf(err)}
	if _, ok := err.(rejection); ok {
		action.Action = pb.SettleAction_SETTLE_ACTION_REJECT
	}
	return action
}
