package logcluster

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	minPatience, maxPatience               = 5 * time.Second, 30 * time.Second
	minBackoff, maxBackoff                 = 10 * time.Millisecond, 200 * time.Millisecond
	minOverloadBackoff, maxOverloadBackoff = 100 * time.Millisecond, 5 * time.Second
	warningInterval                        = 10 * time.Second
	forever                                = 100 * 365 * 24 * time.Hour
	maxConcurrentCalls                     = 256
)

// errAgain asks for another attempt without a warning, for example with a renewed token.
var errAgain = refusal(ErrRequestTimedOut, "the broker made no progress").retriable()

var errClientClosed = refusal(ErrClosed, "the client is closed")

// An operation is the state that the attempts of a request or a stream share.
type operation struct {
	client    *Client
	ctx       context.Context
	deadline  time.Time
	patience  time.Duration // how long a broker may stay silent
	backoff   time.Duration
	uncertain bool // an attempt had an unknown outcome

	// Of the current attempt.
	conn          *connection
	authorization string
}

func (c *Client) newOperation(ctx context.Context, timeout time.Duration) *operation {
	return &operation{client: c, ctx: ctx, deadline: time.Now().Add(timeout), patience: minPatience}
}

// retry repeats attempt until it succeeds, fails permanently or runs out of time.
func (c *Client) retry(ctx context.Context, timeout time.Duration, attempt func(*operation) error) error {
	for op := c.newOperation(ctx, timeout); ; {
		err := attempt(op)
		if err == nil {
			return nil
		}
		e, ok := err.(*Error)
		if interruption := c.interruption(ctx); interruption != nil || !ok {
			return cmp.Or(interruption, err)
		}
		op.uncertain = op.uncertain || !e.Definite
		pause := op.pauseAfter(e)
		if e.isFinal() || pause > time.Until(op.deadline) {
			return e.withDefinite(!op.uncertain)
		}
		c.warnOfRetry(e)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		case <-c.ctx.Done():
		}
	}
}

// invoke sends a request that can be repeated unchanged.
func (c *Client) invoke(ctx context.Context, method string, request, response any) error {
	return c.retry(ctx, c.config.Timeout, func(op *operation) error { return op.call(method, request, response) })
}

func (c *Client) warnOfRetry(e *Error) {
	last := c.warned.Load()
	if e != errAgain && (last == nil || time.Since(*last) >= warningInterval) && c.warned.CompareAndSwap(last, new(time.Now())) {
		c.config.Logger.Warn("logcluster: retrying", "error", e)
	}
}

func (c *Client) interruption(ctx context.Context) error {
	if c.ctx.Err() != nil {
		return errClientClosed.withDefinite(false)
	}
	return ctx.Err()
}

// pauseAfter returns the time until the next attempt. A failover is over quickly, but an overload
// ends only if the clients slow down.
func (op *operation) pauseAfter(e *Error) time.Duration {
	least, most := minBackoff, maxBackoff
	if e.Name == ErrOverloaded {
		least, most = minOverloadBackoff, maxOverloadBackoff
	}
	op.backoff = min(max(2*op.backoff, least), most)
	retryAfter, _ := time.ParseDuration(e.Facts["retry_after_ms"] + "ms")
	return max(retryAfter, op.backoff/2) + rand.N(op.backoff/2)
}

// connect sets op.conn, and replaces the context's gRPC metadata, which may hold credentials for
// another service.
func (op *operation) connect(ctx context.Context) (_ context.Context, err error) {
	if op.authorization, err = op.client.login.authorization(ctx); err != nil {
		return nil, err
	}
	if op.conn, err = op.client.connector.get(); err != nil {
		return nil, err
	}
	md := metadata.MD{}
	if op.authorization != "" {
		md.Set("authorization", op.authorization)
	}
	return metadata.NewOutgoingContext(ctx, md), nil
}

// call sends a unary request once.
func (op *operation) call(method string, request, response any) error {
	var wait time.Duration
	if method == pb.MessagingService_Receive_FullMethodName {
		wait = pollDuration // takes no slot, because idle workers would hold them all
	} else if err := op.takeSlot(); err != nil {
		return err
	} else {
		defer func() { <-op.client.slots }()
	}
	due := time.Now().Add(wait)
	// The extra second lets the broker's account of the last attempt arrive.
	ctx, cancel := context.WithDeadline(op.ctx, due.Add(min(op.patience, time.Until(op.deadline)+time.Second)))
	defer cancel()
	ctx, err := op.connect(ctx)
	if err != nil {
		return err
	}
	var reached peer.Peer
	if err := op.conn.Invoke(ctx, method, request, response, grpc.Peer(&reached)); err != nil {
		return op.failure(err, reached.Addr != nil, time.Since(due))
	}
	op.conn.noteAnswer()
	op.client.login.noteAccepted(op.authorization)
	return nil
}

func (op *operation) takeSlot() error {
	select {
	case op.client.slots <- struct{}{}:
		return nil
	default:
	}
	select {
	case op.client.slots <- struct{}{}:
		return nil
	case <-op.ctx.Done():
		return op.ctx.Err()
	case <-time.After(time.Until(op.deadline)):
		return refusal(ErrRequestTimedOut, "the client's earlier requests have not finished").retriable()
	}
}

// failure converts a gRPC error. It gives the next attempt more time if this one may only have been
// slow, and a new connection if that may help.
func (op *operation) failure(err error, sent bool, waited time.Duration) *Error {
	e, answered := fromStatus(status.Convert(err), sent, op.conn.discarded.Load())
	if op.ctx.Err() == context.Canceled {
		return e
	}
	isLate := !answered && status.Code(err) == codes.DeadlineExceeded
	if answered {
		op.conn.noteAnswer()
	}
	// A connection on which other requests are answered is only busy.
	isSilent := op.conn.silence() >= op.patience*9/10
	isBroken := slices.Contains([]ErrorName{ErrBrokerNotAvailable, ErrClosed, ErrDisconnected, ErrNotReady}, e.Name)
	if isLate && isSilent || !isLate && isBroken {
		op.client.connector.discard(op.conn)
	}
	if waited > op.patience/2 {
		op.patience = min(2*op.patience, maxPatience)
	}
	if e.Name == ErrAuthenticationFailed {
		return op.client.login.noteRefused(op.authorization, e)
	}
	return e
}

// sleep reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

func millis(d time.Duration) int32 { return int32(min(max(d.Milliseconds(), 0), math.MaxInt32)) }

func fromMillis[N int32 | int64](ms N) time.Duration {
	return time.Duration(min(int64(ms), forever.Milliseconds())) * time.Millisecond
}
