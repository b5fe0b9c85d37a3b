package logcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "logcluster.example/clients/go/logclusterv1"
)

const tick, keepaliveInterval = 100 * time.Millisecond, time.Second

// loopGrace limits how long Client.Close waits for a loop, which may itself be the caller.
const loopGrace = 5 * time.Second

// run keeps a stream open, also while the application is working, until the subscription ends.
func (s *subscriber) run(ctx context.Context) {
	go s.supervise(ctx)
	err := s.client.retry(ctx, s.client.config.Timeout, s.runStream)
	s.mu.update(func() { s.end(cmp.Or[error](err, errSubscriptionClosed)) })
}

// supervise advances the coarse clock, and the acknowledgements that wait for sends.
func (s *subscriber) supervise(ctx context.Context) {
	began, ticker := time.Now(), time.NewTicker(tick)
	defer ticker.Stop()
	var sent <-chan struct{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.blocked:
			s.mu.Lock()
			if s.awaited != nil {
				sent = s.awaited.ended()
			}
			s.mu.Unlock()
			continue
		case <-sent:
		case <-ticker.C:
		}
		s.mu.update(func() {
			s.nowMs, s.awaited, sent = uint32(time.Since(began).Milliseconds()), nil, nil
			for _, t := range s.tracks {
				s.advance(t)
			}
		})
	}
}

// runStream runs one Subscribe call. It returns nil if the broker has confirmed that the subscriber left.
func (s *subscriber) runStream(op *operation) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, end := context.WithCancelCause(op.ctx)
	defer end(nil)
	var opening *pb.SubscribeRequest
	s.mu.update(func() {
		s.endStream, s.isBusy, s.isStale = end, true, false
		for _, t := range s.tracks {
			t.unsent = t.cursor != nil
		}
		opening = s.nextRequest()
		opening.Options = s.options
	})
	defer s.mu.update(func() {
		s.stream, s.recalled = s.stream+1, false
		s.dropChunks()
		s.giveBack()
	})
	var silence atomic.Int64
	patience := op.patience
	tasks.Go(func() {
		for sleep(ctx, tick) { // counting ticks leaves out the time in which this process was suspended
			if silence.Add(int64(tick)) >= int64(patience) {
				end(status.Errorf(codes.DeadlineExceeded, "the broker was silent for %v", patience))
			}
		}
	})
	authorized, err := op.connect(ctx)
	if err != nil {
		return err
	}
	call, err := pb.NewMessagingServiceClient(op.conn).Subscribe(authorized)
	if err == nil {
		err = call.Send(opening)
	}
	var left atomic.Bool
	responses := 0
	for err == nil || err == io.EOF { // after io.EOF from Send, Recv returns the status
		var response *pb.SubscribeResponse
		if response, err = call.Recv(); err != nil {
			break
		}
		silence.Store(0)
		op.conn.noteAnswer()
		if err := s.receive(ctx, response); err != nil {
			return err
		}
		if responses++; responses == 1 {
			op.deadline = time.Now().Add(forever)
			s.client.login.noteAccepted(op.authorization)
			tasks.Go(func() { s.write(ctx, call, opening.IsBusy, &left) })
		}
	}
	if err == io.EOF && left.Load() {
		return nil
	} else if err = cmp.Or(context.Cause(ctx), err); err == errAgain {
		op.backoff = 0
		return err
	}
	e := op.failure(err, call != nil, time.Duration(silence.Load()))
	if responses > 2 { // the stream has worked, so it was not merely slow
		op.patience = minPatience
	}
	if responses > 0 && e.Name == ErrAuthenticationFailed {
		return e.retriable() // the token has expired, and the next stream gets a new one
	}
	return e
}

func (s *subscriber) receive(ctx context.Context, response *pb.SubscribeResponse) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.mu.broadcast()
	// The records of an ended stream would overtake the dropped ones, and at Close, a position must
	// not replace an acknowledgement that is yet to be committed.
	if ctx.Err() == nil && !s.leaving {
		if err := s.apply(response); err != nil {
			return err
		}
	}
	s.accepted = true
	return nil
}

// write sends acknowledgements and keepalives, and half-closes the stream to leave.
func (s *subscriber) write(ctx context.Context, call pb.MessagingService_SubscribeClient, wasBusy bool, left *atomic.Bool) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for lastSent := time.Now(); ctx.Err() == nil; {
		s.mu.Lock()
		request, leaving := s.nextRequest(), s.leaving
		s.mu.Unlock()
		hasNews := len(request.Acknowledgements) > 0 || request.Recalled || request.IsBusy != wasBusy
		if hasNews || time.Since(lastSent) >= keepaliveInterval {
			if call.Send(request) != nil {
				return
			}
			lastSent, wasBusy = time.Now(), request.IsBusy
		}
		if leaving {
			left.Store(true)
			_ = call.CloseSend()
			return
		}
		select {
		case <-s.urgent:
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// leave waits for the application's work and outputs, and then for a stream to commit the
// acknowledgements.
func (s *subscriber) leave() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	s.mu.broadcast()
	grace, cancel := context.WithTimeout(s.client.ctx, loopGrace)
	defer cancel()
	_ = s.mu.await(grace, func() bool { return !s.looping && (s.openRecords == 0 || !s.awaitsOpen) })
	s.mu.until(func() bool { return !s.transacting && s.processor == nil })
	for _, t := range s.tracks {
		if i := slices.IndexFunc(t.held, func(h *holding) bool { return h.state != finished }); i >= 0 {
			t.drop(i, len(t.held))
		}
	}
	s.mu.until(func() bool { return s.err != nil || !s.anyTrack((*track).isAwaitingOutputs) })
	s.mustCommit = s.mustCommit || s.options.Group != "" && s.anyTrack((*track).isAwaitingOutputs)
	s.leaving = true
	s.dropChunks()
	s.urgent.notify()
	timeout := s.client.config.Timeout
	if !s.mustCommit {
		timeout = min(timeout, minPatience)
	}
	defer time.AfterFunc(timeout, s.stop).Stop()
	s.mu.until(func() bool { return s.err != nil })
	if s.err == errSubscriptionClosed || !s.mustCommit {
		return s.takeSendFailure()
	}
	err := s.err
	if err == context.Canceled {
		err = refusal(ErrRequestTimedOut, "no broker confirmed the commit in %v", timeout).withDefinite(false)
	}
	err = fmt.Errorf("the last acknowledgements of group %s are unconfirmed: %w", s.options.Group, err)
	return errors.Join(s.takeSendFailure(), err)
}

// takeSendFailure requires the lock.
func (s *subscriber) takeSendFailure() error {
	err := s.sendFailure
	if s.sendFailure = nil; err == nil {
		return nil
	}
	return fmt.Errorf("a message was not acknowledged, because a send has failed: %w", err)
}
