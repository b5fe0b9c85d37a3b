package logcluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

// refreshInterval limits how often refused records make a producer ask for its topic's layout.
const refreshInterval = time.Second

// A sender is the part of a producer that does not depend on the type of its values. It has one call
// for new batches in flight, and one for repeated batches, so that a stalled partition delays no other.
type sender struct {
	client          *Client
	topic           string
	token           []byte
	fresh, repeated signal // wake the two callers
	busy            signal // wakes the timekeeper
	stop            context.CancelFunc

	mu monitor
	lanes
	notBefore   time.Time
	refreshedAt time.Time
	refreshing  bool
	count       uint64 // of the records that have entered the buffer
	closed      bool

	flushes  uint64
	failed   int
	reported int   // how many of the failed records a flush has reported
	failure  error // why the others have failed
}

func openSender(ctx context.Context, client *Client, topic string) (*sender, error) {
	s := &sender{client: client, topic: topic, fresh: newSignal(), repeated: newSignal(), busy: newSignal()}
	opened, err := s.open(ctx, client.config.Timeout)
	if err != nil {
		return nil, err
	}
	s.token = opened.Token
	s.adopt(opened.Layout)
	ctx, s.stop = context.WithCancel(client.ctx)
	go s.keepSending(ctx, s.fresh, false)
	go s.keepSending(ctx, s.repeated, true)
	go s.keepTime(ctx)
	return s, nil
}

func (s *sender) open(ctx context.Context, timeout time.Duration) (*pb.OpenProducerResponse, error) {
	request, response := &pb.OpenProducerRequest{Topic: s.topic}, &pb.OpenProducerResponse{}
	err := s.client.retry(ctx, timeout, func(op *operation) error {
		return op.call(pb.MessagingService_OpenProducer_FullMethodName, request, response)
	})
	if err == nil && !isUsable(response.Layout) {
		if err = errOldBroker; response.Layout != nil {
			err = refusal(ErrUnsupportedVersion, "this library does not know the partitioner %q", response.Layout.Partitioner)
		}
	}
	return response, err
}

func isUsable(layout *pb.TopicLayout) bool {
	return layout.GetPartitionCount() > 0 && keyHashes[layout.Partitioner] != nil
}

func (s *sender) enqueue(ctx context.Context, r *outgoing, result *Result) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for isRefreshed := false; ; {
		if s.closed {
			return refusal(ErrClosed, "the producer is closed")
		}
		if invalid := s.check(r); invalid != nil {
			if isRefreshed {
				return invalid
			}
			s.refresh(ctx)
			isRefreshed = true
			continue
		}
		if len(s.active) == 0 {
			s.now = time.Now()
			s.busy.notify()
		}
		if partition := s.choose(r); s.hasRoom(partition) {
			s.count++
			if result.order = s.count; s.add(partition, r, result) {
				s.fresh.notify()
			}
			return nil
		}
		before := s.memory
		if err := s.mu.await(ctx, func() bool { return s.closed || s.memory != before }); err != nil {
			return err
		}
	}
}

// refresh asks for the layout, because the topic may have changed since the last response. It
// releases the lock meanwhile.
func (s *sender) refresh(ctx context.Context) {
	if s.mu.await(ctx, func() bool { return !s.refreshing }) != nil || time.Since(s.refreshedAt) < refreshInterval {
		return
	}
	s.refreshing = true
	s.mu.Unlock()
	opened, err := s.open(ctx, refreshInterval)
	s.mu.Lock()
	if s.refreshing, s.refreshedAt = false, time.Now(); err == nil {
		s.adopt(opened.Layout)
	}
	s.changed()
}

// refuse fails a record that has not entered the buffer.
func (s *sender) refuse(result *Result, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed && s.failed == s.reported {
		s.client.track(&s.client.producers, s.close) // for a later Client.Close
	}
	s.fail(err, result)
	publish(result)
}

func (s *sender) flush(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	reported, count := s.reported, s.count // read first, so that concurrent calls all report a failure
	if err := s.mu.await(ctx, func() bool { return !s.holds(count) }); err != nil {
		return err
	}
	if own := ownerOf(ctx); own != nil {
		return s.reportToHandler(own)
	}
	s.flushes++
	if s.reported = s.failed; s.failed > reported {
		return s.summary(s.failed-reported, s.failure)
	}
	return nil
}

func (s *sender) close() error {
	defer s.stop()
	s.mu.update(func() { s.closed = true })
	return s.flush(context.Background())
}

// keepSending has one call in flight whenever there are batches of its kind.
func (s *sender) keepSending(ctx context.Context, wake signal, again bool) {
	for op := s.client.newOperation(ctx, forever); ctx.Err() == nil; {
		request := &pb.SendBatchesRequest{Topic: s.topic, Token: s.token}
		var batches []*batch
		s.mu.Lock()
		throttle := time.Until(s.notBefore)
		if throttle <= 0 {
			batches, request.Batches = s.take(again)
		}
		s.mu.Unlock()
		switch {
		case throttle > 0:
			sleep(ctx, throttle)
		case batches != nil:
			s.call(op, request, batches, again)
		default:
			select {
			case <-wake:
			case <-ctx.Done():
			}
		}
	}
}

func (s *sender) call(op *operation, request *pb.SendBatchesRequest, batches []*batch, again bool) {
	response := &pb.SendBatchesResponse{}
	op.deadline = time.Now().Add(s.client.config.Timeout)
	err := op.call(pb.MessagingService_SendBatches_FullMethodName, request, response)
	if op.ctx.Err() != nil {
		return // the timekeeper fails the records
	}
	obstacle, _ := err.(*Error)
	if err == nil && (len(response.Results) != len(batches) || !isUsable(response.Layout)) {
		obstacle = refusal(ErrUnsupportedVersion, "the broker's response is malformed").withDefinite(false)
	}
	var hasProgressed bool
	s.mu.update(func() {
		if obstacle == nil {
			op.patience = minPatience
			hasProgressed, obstacle = s.applyResponse(batches, response)
		} else {
			hasProgressed = s.applyFailure(batches, obstacle)
		}
		s.changed()
	})
	if obstacle != nil && !obstacle.isFinal() {
		s.client.warnOfRetry(obstacle)
	}
	isHandedOver := !again && err == nil && obstacle != nil // to the other caller, as pending
	if hasProgressed || isHandedOver {
		op.backoff = 0
	} else {
		sleep(op.ctx, op.pauseAfter(cmp.Or(obstacle, errAgain)))
	}
}

// keepTime advances the coarse clock while there are records, and fails those that have waited too long.
func (s *sender) keepTime(ctx context.Context) {
	defer s.mu.update(func() {
		s.closed = true
		for _, l := range s.active {
			for b := l.first(); b != nil; b = l.first() {
				s.abandon(b, errClientClosed)
			}
		}
		s.prune()
	})
	for {
		select {
		case <-s.busy:
		case <-ctx.Done():
			return
		}
		for isBusy := true; isBusy && sleep(ctx, tick); {
			s.mu.Lock()
			s.expire()
			isBusy = len(s.active) > 0
			s.mu.Unlock()
		}
	}
}

// The remaining methods require the lock.

func (s *sender) expire() {
	s.now = time.Now()
	timeout, before := s.client.config.Timeout, s.memory
	for _, l := range s.active {
		last := l.batches[len(l.batches)-1]
		last.sealed = last.sealed || s.now.Sub(last.opened) >= maxBatchAge
		for b := l.first(); b != nil && s.now.Sub(b.touched) >= timeout && s.now.Sub(l.progress) >= timeout; b = l.first() {
			late := refusal(ErrRequestTimedOut, "the record was not confirmed in %v", timeout).retriable()
			s.abandon(b, cmp.Or(l.obstacle, late))
		}
	}
	if s.memory != before {
		s.changed()
	}
}

// changed follows a change of the batches or the layout.
func (s *sender) changed() {
	if s.prune(); s.isOutdated() && !s.hasSentBatches() {
		s.reassign(func(result *Result, err error) {
			s.fail(err, result)
			publish(result)
		})
	}
	if len(s.active) > 0 {
		s.fresh.notify()
		s.repeated.notify()
	}
	s.mu.broadcast()
}

// applyFailure follows a call without a response, and reports whether that is final.
func (s *sender) applyFailure(batches []*batch, cause *Error) bool {
	for _, b := range batches {
		if b.inFlight = false; b.lane.first() != b {
			continue // it has timed out
		}
		if b.uncertain, b.lane.obstacle = b.uncertain || !cause.Definite, cause; cause.isFinal() {
			s.abandon(b, cause)
		}
	}
	return cause.isFinal()
}

// applyResponse reports whether some records have an outcome, and what pending ones wait for.
func (s *sender) applyResponse(batches []*batch, response *pb.SendBatchesResponse) (hasProgressed bool, obstacle *Error) {
	if s.adopt(response.Layout); response.ThrottleMs > 0 {
		s.notBefore = time.Now().Add(fromMillis(response.ThrottleMs))
	}
	for i, b := range batches {
		if b.inFlight = false; b.lane.first() == b { // otherwise it has timed out
			hasProgressed = s.apply(b, response.Results[i]) || hasProgressed
			obstacle = cmp.Or(obstacle, b.lane.obstacle)
		}
	}
	return hasProgressed, obstacle
}

// apply takes the result of a lane's first batch, and reports whether its records have an outcome.
func (s *sender) apply(b *batch, result *pb.BatchResult) bool {
	l, failure := b.lane, fromDetail(result.Error)
	if result.Outcome == pb.BatchOutcome_BATCH_OUTCOME_PENDING {
		if b.uncertain, l.obstacle = true, failure; result.Error == nil {
			l.obstacle = errAgain
		}
		return false
	}
	l.token, l.abandoned, l.obstacle = result.LaneToken, 0, nil
	isStored := result.Outcome == pb.BatchOutcome_BATCH_OUTCOME_STORED
	failure.Definite = failure.Definite && !b.uncertain
	// A batch that was formed for other limits of the topic may hold records that meet the new ones.
	if result.Outcome == pb.BatchOutcome_BATCH_OUTCOME_MISROUTED || !isStored && failure.Definite && !sameRules(s.routing, s.layout) {
		b.sent, b.uncertain, s.misrouted = false, false, true
		return false
	}
	if l.progress = time.Now(); isStored {
		s.confirm(b, result)
	} else {
		s.fail(failure, b.results...)
	}
	s.remove(b)
	publish(b.results...)
	return true
}

func (s *sender) confirm(b *batch, result *pb.BatchResult) {
	for i, r := range b.results {
		switch {
		case i < len(result.Stored):
			r.position.Offset, r.duplicate = result.Stored[i].Offset, result.Stored[i].IsDuplicate
		case b.deliverAtMs != nil:
			r.position.Offset = -1
		default:
			r.position.Offset = result.BaseOffset + int64(i)
		}
	}
	for _, failure := range result.Failures {
		err := fromDetail(failure.Error).withDefinite(failure.Error.GetDefinite() && !b.uncertain)
		for _, i := range failure.Indexes {
			s.fail(err, b.results[i])
		}
	}
}

// abandon gives up on a lane's first batch without a final result.
func (s *sender) abandon(b *batch, cause *Error) {
	if b.sent {
		b.lane.abandoned++
	}
	s.fail(cause.withDefinite(!b.uncertain && !b.inFlight), b.results...)
	s.remove(b)
	publish(b.results...)
}

func (s *sender) fail(err error, results ...*Result) {
	if s.failed == s.reported || isUncertain(err) {
		s.failure = err
	}
	s.failed += len(results)
	failure := &sendFailure{err, s, s.flushes}
	for _, result := range results {
		result.failure = failure
	}
}

// reportToHandler returns a handler's own failures, which no other flush then reports. Without any,
// it returns a failure without an owner that stops the handler's acknowledgement.
func (s *sender) reportToHandler(own *owner) error {
	failures := own.take(s)
	var cause error
	for _, failure := range failures {
		if cause == nil || isUncertain(failure.err) {
			cause = failure.err
		}
		if failure.flushes == s.flushes {
			s.failed--
		}
	}
	if cause != nil {
		return s.summary(len(failures), cause)
	}
	return own.log.untaken(own.since, s)
}

func (s *sender) summary(count int, cause error) error {
	return fmt.Errorf("%d of the records for %s failed: %w", count, s.topic, cause)
}
