package logcluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	actionAcknowledge = pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE
	actionRetry       = pb.SettleAction_SETTLE_ACTION_RETRY
	actionReject      = pb.SettleAction_SETTLE_ACTION_REJECT
	actionExtend      = pb.SettleAction_SETTLE_ACTION_EXTEND
	actionRelease     = pb.SettleAction_SETTLE_ACTION_RELEASE

	maxReasonBytes = 2_048
)

func extension(d time.Duration) *pb.ReceiptAction {
	return &pb.ReceiptAction{Action: actionExtend, DelayMs: new(d.Milliseconds())}
}

func failedWith(err error) *pb.ReceiptAction {
	return &pb.ReceiptAction{Action: actionRetry, Reason: fmt.Sprint(err)}
}

// A lease is the untyped state of a job.
type lease struct {
	worker   *worker
	granted  *pb.RecordLease
	duration time.Duration
	ctx      context.Context // the handler's
	cancel   context.CancelCauseFunc

	until           time.Time
	renewal, expiry *time.Timer
	extensions      int         // in the outbox
	end             *settlement // the decision, once there is one
	enlisted        bool        // in a running transaction
	aborted         error       // why a transaction has failed
}

// A settlement is an action on its way to the broker.
type settlement struct {
	lease  *lease
	action *pb.ReceiptAction
	done   bool
	err    error
}

func (s *settlement) isDone() bool { return s.done }

func (w *worker) newLease(ctx context.Context, granted *pb.RecordLease, duration time.Duration) *lease {
	l := &lease{worker: w, granted: granted, duration: duration, until: time.Now().Add(duration)}
	l.ctx, l.cancel = context.WithCancelCause(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.free--
	l.renewal = time.AfterFunc(duration/3, func() { w.mu.update(l.renew) })
	l.expiry = time.AfterFunc(duration, func() { w.mu.update(l.checkExpiry) })
	return l
}

func (l *lease) warn(message string, err error) {
	w := l.worker
	w.client.config.Logger.WarnContext(l.ctx, message, "group", w.config.Group, "topic", w.config.Topic,
		"partition", l.granted.Partition, "offset", l.granted.Record.Offset, "error", err)
}

func (l *lease) settle(ctx context.Context, action *pb.ReceiptAction) error {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	s := l.end
	if s != nil && s.action.Action != action.Action || l.enlisted && action.Action != actionExtend {
		return errInputUsed
	}
	if s == nil {
		s = l.submit(action)
	}
	if err := l.worker.mu.await(ctx, s.isDone); err != nil {
		return err
	}
	return s.err
}

func (l *lease) enlist(request *pb.TransactRequest) error {
	w := l.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	if l.end != nil || l.enlisted {
		return errInputUsed
	}
	if isLost(context.Cause(l.ctx)) {
		return errInputLost
	}
	l.enlisted = true
	request.Receipts = append(request.Receipts,
		&pb.QueueReceipt{Group: w.config.Group, Topic: w.config.Topic, Receipt: l.granted.Receipt})
	return nil
}

func (l *lease) resolve(enlisted bool, err error) {
	l.worker.mu.update(func() {
		if enlisted {
			l.enlisted = false
		}
		if l.aborted = err; err == nil {
			l.end = &settlement{action: &pb.ReceiptAction{Action: actionAcknowledge}, done: true}
		}
		l.checkExpiry()
	})
}

// drain sends a partition's settlements in order until none is left.
func (w *worker) drain(partition int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.outbox[partition]) > 0 {
		batch := w.outbox[partition]
		// Two actions on one lease go into separate requests, which keeps their order.
		seen := map[*lease]bool{}
		for i, s := range batch {
			if seen[s.lease] || i == maxLeasesPerRequest {
				batch = batch[:i]
				break
			}
			seen[s.lease] = true
		}
		w.mu.Unlock()
		sent := w.send(batch)
		w.mu.Lock()
		for _, s := range batch {
			if s.done = true; s.action.Action == actionExtend {
				s.lease.extended(s, sent)
			}
		}
		w.outbox[partition] = w.outbox[partition][len(batch):]
		w.mu.broadcast()
	}
	delete(w.outbox, partition)
}

// send sets the errors of the settlements, and returns a time before they took effect.
func (w *worker) send(batch []*settlement) (sent time.Time) {
	request, response := &pb.SettleRequest{Group: w.config.Group, Topic: w.config.Topic}, &pb.SettleResponse{}
	for _, s := range batch {
		request.Actions = append(request.Actions, s.action)
	}
	r := w.client.retrier(w.client.config.Timeout)
	r.prepare = func(bool) { sent = time.Now() }
	err := r.call(w.client.ctx, pb.MessagingService_Settle_FullMethodName, request, response)
	if err == nil && len(response.Outcomes) != len(batch) {
		err = malformedResponse()
	}
	for i, s := range batch {
		if len(batch) > 1 && errors.Is(err, ErrInvalidRequest) {
			w.send(batch[i : i+1]) // one handler's invalid delay must not fail the others
		} else if err != nil {
			s.err = err
		} else if e := outcomeError(s.action.Action, response.Outcomes[i]); e != nil {
			s.err = r.qualify(e)
		}
	}
	return sent
}

func outcomeError(action pb.SettleAction, outcome pb.ReceiptOutcome) *Error {
	switch outcome {
	case pb.ReceiptOutcome_RECEIPT_OUTCOME_DONE:
		return nil
	case pb.ReceiptOutcome_RECEIPT_OUTCOME_FINISHED:
		if action != actionExtend {
			return nil
		}
		return errLeaseExpired
	case pb.ReceiptOutcome_RECEIPT_OUTCOME_EXPIRED:
		return errLeaseExpired
	case pb.ReceiptOutcome_RECEIPT_OUTCOME_TOO_LONG:
		return refusal(ErrInvalidRequest, "an extension cannot be longer than 12 hours")
	}
	return refusal(ErrInvalidReceipt, "the queue does not know the lease, and may have been deleted")
}

var errLeaseExpired = refusal(ErrLeaseExpired, "the lease has ended, and another worker may have the job")

func isLost(err error) bool {
	return errors.Is(err, ErrLeaseExpired) || errors.Is(err, ErrInvalidReceipt)
}

// The remaining methods require the worker's lock.

func (l *lease) submit(action *pb.ReceiptAction) *settlement {
	action.Receipt = l.granted.Receipt
	action.Reason = strings.ToValidUTF8(action.Reason[:min(len(action.Reason), maxReasonBytes)], "\uFFFD")
	s := &settlement{lease: l, action: action}
	if action.Action == actionExtend {
		l.extensions++
	} else {
		l.end = s
	}
	w, partition := l.worker, l.granted.Partition
	if w.outbox[partition] = append(w.outbox[partition], s); len(w.outbox[partition]) == 1 {
		w.tasks.Go(func() { w.drain(partition) })
	}
	return s
}

func (l *lease) renew() {
	if l.end == nil && l.extensions == 0 && time.Until(l.until) < l.duration {
		l.submit(extension(l.duration))
	}
}

func (l *lease) extended(s *settlement, sent time.Time) {
	l.extensions--
	if s.err == nil {
		l.until = sent.Add(time.Duration(s.action.GetDelayMs()) * time.Millisecond)
	} else if isLost(s.err) {
		l.until = sent
	}
	if left := time.Until(l.until); left > 0 && l.end == nil {
		l.renewal.Reset(max(left-l.duration*2/3, left/3, minBackoff))
		l.expiry.Reset(left)
	}
	l.checkExpiry()
}

// checkExpiry spares a running transaction, whose own commit may have ended the lease.
func (l *lease) checkExpiry() {
	if l.end == nil && !l.enlisted && time.Until(l.until) <= 0 {
		l.cancel(errLeaseExpired)
	}
}
