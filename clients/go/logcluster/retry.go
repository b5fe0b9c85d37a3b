package logcluster

import (
	"cmp"
	"context"
	"encoding/base64"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	minPatience, maxPatience = 5 * time.Second, 30 * time.Second
	minBackoff, maxBackoff   = 10 * time.Millisecond, 200 * time.Millisecond
	warningInterval          = 10 * time.Second
	forever                  = 100 * 365 * 24 * time.Hour
)

// errAgain asks for another attempt without a warning, for example with a renewed token.
var errAgain = refusal(ErrRequestTimedOut, "the broker made no progress").retriable()

// An operation is the state that the attempts of a request or a stream share.
type operation struct {
	client    *Client
	ctx       context.Context
	conn      *grpc.ClientConn // of the current attempt
	deadline  time.Time
	patience  time.Duration // how long a broker may stay silent
	uncertain bool          // an attempt had an unknown outcome
}

// retry repeats attempt until it succeeds, fails permanently or runs out of time.
func (c *Client) retry(ctx context.Context, timeout time.Duration, attempt func(*operation) error) error {
	op := &operation{client: c, ctx: ctx, deadline: time.Now().Add(timeout), patience: minPatience}
	var warned time.Time
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		err := attempt(op)
		if err == nil {
			return nil
		}
		e, ok := err.(*Error)
		if interruption := c.interruption(ctx); interruption != nil || !ok {
			return cmp.Or(interruption, err)
		}
		op.uncertain = op.uncertain || !e.Definite
		retryAfter, _ := time.ParseDuration(e.Facts["retry_after_ms"] + "ms")
		pause := max(retryAfter, backoff-rand.N(backoff/2))
		unknownTopic := e.Name == ErrUnknownTopicOrPartition || e.Name == ErrUnknownTopicID // the broker has waited
		if !e.Retriable || unknownTopic || pause > time.Until(op.deadline) {
			return e.withDefinite(!op.uncertain)
		}
		if e != errAgain && time.Since(warned) >= warningInterval {
			warned = time.Now()
			c.config.Logger.Warn("logcluster: retrying", "error", e)
		}
		sleep(ctx, pause)
	}
}

func (c *Client) interruption(ctx context.Context) error {
	if c.ctx.Err() != nil {
		return refusal(ErrClosed, "the client is closed").withDefinite(false)
	}
	return ctx.Err()
}

// connect sets op.conn, and replaces the context's gRPC metadata, which may hold credentials for
// another service.
func (op *operation) connect(ctx context.Context) (_ context.Context, err error) {
	config, md := &op.client.config, metadata.MD{}
	if config.Token != nil {
		token, err := config.Token(ctx)
		if err != nil { // an outage of the issuer must not end subscriptions
			return nil, refusal(ErrAuthenticationFailed, "cannot get a token: %w", err).retriable()
		}
		md.Set("authorization", "Bearer "+strings.TrimSpace(token))
	} else if config.User != "" {
		md.Set("authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(config.User+":"+config.Password)))
	}
	if op.conn, err = op.client.connection(); err != nil {
		return nil, refusal(ErrInvalidConfig, "%w", err)
	}
	return metadata.NewOutgoingContext(ctx, md), nil
}

// call sends a unary request once.
func (op *operation) call(method string, request, response any) error {
	due := time.Now()
	if method == pb.MessagingService_Receive_FullMethodName {
		due = due.Add(pollDuration)
	}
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
	return nil
}

// failure converts a gRPC error. It gives the next attempt more time if this one may only have been
// slow, and a new connection if that may help.
func (op *operation) failure(err error, sent bool, waited time.Duration) *Error {
	if waited > op.patience/2 {
		op.patience = min(2*op.patience, maxPatience)
	}
	e := fromStatus(status.Convert(err), sent)
	e.Retriable = e.Retriable || e.Name == ErrAuthenticationFailed && op.client.renewable
	unusable := slices.Contains([]ErrorName{ErrBrokerNotAvailable, ErrClosed, ErrDisconnected, ErrNotReady}, e.Name)
	if (unusable || e.unanswered) && op.ctx.Err() != context.Canceled {
		op.client.discard(op.conn)
	}
	return e
}

// sleep reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

func millis(d time.Duration) int32 { return int32(min(max(d.Milliseconds(), 0), math.MaxInt32)) }
