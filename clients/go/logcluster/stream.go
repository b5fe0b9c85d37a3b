package logcluster

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	tick              = 100 * time.Millisecond
	keepaliveInterval = time.Second
)

// errRewind ends a stream so that the next one repeats the unacknowledged records.
var errRewind = errors.New("rewind")

func startSubscriber(ctx context.Context, client *Client, options *pb.SubscribeOptions) (*subscriber, error) {
	s := &subscriber{
		client: client, options: options,
		urgent: make(chan struct{}, 1), partitions: map[topicPartition]*progress{},
	}
	running, stop := context.WithCancel(client.ctx)
	s.close = sync.OnceValue(func() error { return s.leave(stop) })
	if err := client.register(stageSubscriptions, s, s.close); err != nil {
		stop()
		return nil, err
	}
	go func() {
		err := s.run(running)
		s.mu.update(func() { s.err = err })
	}()
	s.mu.Lock()
	err := s.mu.await(ctx, func() bool { return s.accepted || s.err != nil })
	if !s.accepted {
		err = cmp.Or(err, s.err)
	}
	s.mu.Unlock()
	if err != nil {
		stop()
		s.close()
		return nil, err
	}
	return s, nil
}

// leave waits for run to commit the acknowledgements, and calls stop if that takes too long.
func (s *subscriber) leave(stop context.CancelFunc) error {
	defer s.client.unregister(stageSubscriptions, s)
	defer stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing, s.buffer, s.current = true, nil, nil
	s.sendSoon()
	s.mu.broadcast()
	timeout := s.client.config.Timeout
	if s.options.Group == "" {
		timeout, s.mustCommit = 0, false
	} else if !s.mustCommit {
		timeout = min(timeout, minPatience)
	}
	defer time.AfterFunc(timeout, stop).Stop()
	s.mu.until(func() bool { return s.err != nil })
	switch {
	case s.err == errSubscriptionClosed || !s.mustCommit:
		return nil
	case s.err == context.Canceled:
		return outage(ErrRequestTimedOut, "no broker confirmed the last acknowledgements in "+timeout.String())
	}
	return s.err
}

// run opens one stream after another. After a clean close, it returns errSubscriptionClosed.
func (s *subscriber) run(ctx context.Context) error {
	r := s.client.retrier(s.client.config.Timeout)
	for {
		st := &stream{subscriber: s}
		opened := time.Now()
		err := st.serve(ctx, r.patience)
		s.mu.update(func() { s.buffer, s.recalled = nil, false })
		if err == nil {
			return errSubscriptionClosed
		}
		r.adapt(st.silence())
		if st.answered {
			r.deadline = time.Now().Add(forever)
			if e, ok := err.(*Error); ok && e.Name == ErrAuthenticationFailed {
				e.Retriable = true // the token has expired, and the next stream gets a new one
			}
			// Streams that fail as soon as they have opened keep backing off.
			if time.Since(opened)-st.silence() > 2*keepaliveInterval {
				r = s.client.retrier(forever)
			}
		}
		if err != errRewind {
			if err := r.pause(ctx, pb.MessagingService_Subscribe_FullMethodName, err); err != nil {
				return err
			}
		}
		// A stream that opened now would deliver the current records a second time.
		s.mu.Lock()
		s.mu.until(func() bool { return len(s.current) == 0 })
		s.mu.Unlock()
	}
}

// A stream is one Subscribe call.
type stream struct {
	*subscriber
	call        pb.MessagingService_SubscribeClient
	tasks       sync.WaitGroup
	answered    bool
	silentTicks atomic.Int64
	halfClosed  atomic.Bool
}

// serve returns nil if the broker has confirmed that the subscriber left.
func (s *stream) serve(ctx context.Context, patience time.Duration) error {
	ctx, end := context.WithCancelCause(ctx)
	defer s.tasks.Wait()
	defer end(nil)
	var opening *pb.SubscribeRequest
	s.mu.update(func() {
		s.endStream = end
		for _, p := range s.partitions {
			s.markUnsent(p)
		}
		opening = s.nextRequest()
		opening.Options = s.options
	})
	s.tasks.Go(func() {
		// Counting ticks leaves out the time in which this process was suspended.
		for sleep(ctx, tick) == nil {
			if s.silentTicks.Add(1); s.silence() >= patience {
				end(outage(ErrRequestTimedOut, "the broker was silent for "+patience.String()))
			}
		}
	})
	return s.client.attempt(ctx, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		if s.call, err = pb.NewMessagingServiceClient(conn).Subscribe(ctx); err == nil {
			// After io.EOF from Send, Recv returns the status.
			if err = s.call.Send(opening); err == nil || err == io.EOF {
				err = s.read(ctx)
			}
		}
		if err == io.EOF && s.halfClosed.Load() {
			return nil
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return fromStatus(err, conn, s.call != nil)
	})
}

func (s *stream) silence() time.Duration { return time.Duration(s.silentTicks.Load()) * tick }

// read never waits for the application: the broker's window bounds the buffer.
func (s *stream) read(ctx context.Context) error {
	for {
		response, err := s.call.Recv()
		if err != nil {
			return err
		}
		s.silentTicks.Store(0)
		s.mu.update(func() {
			if ctx.Err() == nil { // after a rewind, these records would overtake the dropped ones
				s.apply(response)
			}
		})
		if !s.answered {
			s.answered = true
			s.tasks.Go(func() { s.write(ctx) })
		}
	}
}

// write leaves errors to read, which gets the stream's status.
func (s *stream) write(ctx context.Context) {
	for lastSent := time.Now(); ctx.Err() == nil; {
		s.mu.Lock()
		request, closing := s.nextRequest(), s.closing
		s.mu.Unlock()
		if len(request.Acknowledgements) > 0 || request.Recalled || time.Since(lastSent) >= keepaliveInterval {
			if s.call.Send(request) != nil {
				return
			}
			lastSent = time.Now()
		}
		if closing {
			s.halfClosed.Store(true)
			_ = s.call.CloseSend()
			return
		}
		select {
		case <-s.urgent:
		case <-time.After(tick):
		case <-ctx.Done():
		}
	}
}
