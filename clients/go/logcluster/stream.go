package logcluster

import (
	"cmp"
	"context"
	"io"
	"maps"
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

// stream runs one Subscribe call. It returns nil if the broker has confirmed that the subscriber left.
func (s *Subscription[T]) stream(op *operation) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, end := context.WithCancelCause(op.ctx)
	defer end(nil)
	var opening *pb.SubscribeRequest
	s.mu.update(func() {
		// A stream that opened earlier would deliver the current records a second time.
		_ = s.mu.await(ctx, func() bool { return s.current == nil })
		s.endStream, s.unsent = end, maps.Clone(s.latest)
		opening = s.nextRequest()
		opening.Options = s.options
	})
	var silence atomic.Int64
	patience := op.patience
	tasks.Go(func() {
		// Counting ticks leaves out the time in which this process was suspended, or a codec held the lock.
		for sleep(ctx, tick) {
			s.mu.update(func() { silence.Add(int64(tick)) })
			if silence.Load() >= int64(patience) {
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
		s.mu.update(func() { s.apply(ctx, response) })
		if responses++; responses == 1 {
			op.deadline = time.Now().Add(forever)
			tasks.Go(func() { s.write(ctx, call, &left) })
		}
	}
	s.mu.update(func() { s.buffer, s.recalled = nil, false })
	if err == io.EOF && left.Load() {
		return nil
	} else if err = cmp.Or(context.Cause(ctx), err); err == errAgain {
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

// write sends acknowledgements and keepalives, and half-closes the stream to leave.
func (s *Subscription[T]) write(ctx context.Context, call pb.MessagingService_SubscribeClient, left *atomic.Bool) {
	for lastSent := time.Now(); ctx.Err() == nil; {
		s.mu.Lock()
		request, closing := s.nextRequest(), s.closing && s.current == nil
		s.mu.Unlock()
		if len(request.Acknowledgements) > 0 || request.Recalled || time.Since(lastSent) >= keepaliveInterval {
			if call.Send(request) != nil {
				return
			}
			lastSent = time.Now()
		}
		if closing {
			left.Store(true)
			_ = call.CloseSend()
			return
		}
		select {
		case <-s.urgent:
		case <-time.After(tick):
		case <-ctx.Done():
		}
	}
}

// leave waits for a stream to commit the acknowledgements, and calls stop if that takes too long.
func (s *Subscription[T]) leave(stop context.CancelFunc) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	s.mu.broadcast()
	grace, cancel := context.WithTimeout(s.client.ctx, loopGrace)
	defer cancel()
	_ = s.mu.await(grace, func() bool { return !s.looping })
	s.mu.until(func() bool { return !s.transacting })
	s.buffer, s.current = nil, nil
	s.sendSoon()
	s.mu.broadcast()
	timeout := s.client.config.Timeout
	if !s.mustCommit {
		timeout = min(timeout, minPatience)
	}
	defer time.AfterFunc(timeout, stop).Stop()
	s.mu.until(func() bool { return s.err != nil })
	if s.err == errSubscriptionClosed || !s.mustCommit {
		return nil
	} else if s.err == context.Canceled {
		return refusal(ErrRequestTimedOut, "no broker confirmed the commit in %v", timeout).withDefinite(false)
	}
	return s.err
}

// The remaining methods require the lock.

// apply never waits for the application: the broker's window bounds the buffer.
func (s *Subscription[T]) apply(ctx context.Context, response *pb.SubscribeResponse) {
	// The records of an ended stream would overtake the dropped ones, and at Close, a position must
	// not replace an acknowledgement that is yet to be committed.
	if s.accepted = true; ctx.Err() != nil || s.closing {
		return
	}
	for _, position := range response.Positions {
		s.latest[topicPartition{position.Topic, position.Partition}] = position
	}
	for _, from := range response.Partitions {
		for _, record := range from.Records {
			s.buffer = append(s.buffer, delivery{from, record})
		}
	}
	if response.Recall {
		s.buffer, s.recalled = nil, true
	}
}

// nextRequest returns what the broker has not been told yet.
func (s *Subscription[T]) nextRequest() *pb.SubscribeRequest {
	request := &pb.SubscribeRequest{Acknowledgements: slices.Collect(maps.Values(s.unsent))}
	clear(s.unsent)
	if s.unsentRecords = 0; s.recalled && s.current == nil {
		s.recalled, request.Recalled = false, true
	}
	return request
}
