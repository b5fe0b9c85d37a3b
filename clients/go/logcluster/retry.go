package logcluster

import (
	"cmp"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"path"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

const (
	connectTimeout  = 5 * time.Second
	courtesyTimeout = time.Second // for requests that only spare other clients a wait
	forever         = 100 * 365 * 24 * time.Hour

	minPatience = 5 * time.Second
	maxPatience = 30 * time.Second
	// An attempt may outlast the timeout by this much, so that the broker's account of it arrives.
	gracePeriod = time.Second

	minBackoff      = 10 * time.Millisecond
	failoverBackoff = 200 * time.Millisecond // the limit during the first failoverPeriod
	failoverPeriod  = 5 * time.Second
	maxBackoff      = time.Second
	warningInterval = 10 * time.Second
)

// A retrier paces the attempts of one operation.
type retrier struct {
	client   *Client
	deadline time.Time
	patience time.Duration      // how long a broker may stay silent
	poll     time.Duration      // how long the request asks the broker to wait
	prepare  func(isRetry bool) // updates the request before each attempt
	quiet    bool

	backoff      time.Duration
	failingSince time.Time
	warned       time.Time
	uncertain    bool // an attempt had an unknown outcome
}

func (c *Client) retrier(timeout time.Duration) *retrier {
	return &retrier{client: c, deadline: time.Now().Add(timeout), patience: minPatience, backoff: minBackoff}
}

// call repeats a unary request until it succeeds, fails permanently or runs out of time.
func (r *retrier) call(ctx context.Context, method string, request, response proto.Message) error {
	for isRetry := false; ; isRetry = true {
		if r.prepare != nil {
			r.prepare(isRetry)
		}
		limit := r.poll + min(r.patience, max(time.Until(r.deadline), 0)+gracePeriod)
		started := time.Now()
		limited, cancel := context.WithTimeout(ctx, limit)
		err := r.client.attempt(limited, func(limited context.Context, conn *grpc.ClientConn) error {
			var reached peer.Peer
			err := conn.Invoke(limited, method, request, response, grpc.Peer(&reached))
			if err == nil {
				return nil
			}
			if errors.Is(ctx.Err(), context.Canceled) {
				return contextError(ctx) // says nothing about the connection
			}
			return fromStatus(err, conn, reached.Addr != nil)
		})
		cancel()
		if err == nil {
			return nil
		}
		r.adapt(time.Since(started) - r.poll)
		if err := r.pause(ctx, method, err); err != nil {
			return err
		}
	}
}

// adapt gives the next attempt more time if the failed one may only have been slow.
func (r *retrier) adapt(waited time.Duration) {
	if waited > r.patience/2 {
		r.patience = min(2*r.patience, maxPatience)
	}
}

// pause waits until the next attempt is due, or returns the operation's final error.
func (r *retrier) pause(ctx context.Context, method string, err error) error {
	e, ok := errors.AsType[*Error](err)
	if !ok || ctx.Err() != nil {
		return cmp.Or(contextError(ctx), err)
	}
	r.uncertain = r.uncertain || !e.Definite
	left := time.Until(r.deadline)
	// The broker has already waited for an unknown topic.
	if !e.Retriable || e.Name == ErrUnknownTopicOrPartition || e.Name == ErrUnknownTopicID || left <= 0 {
		return r.qualify(e)
	}
	if !r.quiet && time.Since(r.warned) >= warningInterval {
		r.warned = time.Now()
		r.client.config.Logger.Warn("logcluster: retrying", "request", path.Base(method), "error", e)
	}
	ms, _ := strconv.Atoi(e.Facts["retry_after_ms"])
	retryAfter := time.Duration(ms) * time.Millisecond
	if retryAfter > left {
		return r.qualify(e)
	}
	return sleep(ctx, max(retryAfter, min(r.nextBackoff(), left)))
}

// repeat is pause for a response that has only renewed a token, which is normal once or twice.
func (r *retrier) repeat(ctx context.Context) error {
	if time.Until(r.deadline) <= 0 {
		e := refusal(ErrRequestTimedOut, "the broker made no progress in %v", r.client.config.Timeout)
		e.Retriable = true
		return r.qualify(e)
	}
	return sleep(ctx, r.nextBackoff())
}

func (r *retrier) nextBackoff() time.Duration {
	r.failingSince = cmp.Or(r.failingSince, time.Now())
	limit := failoverBackoff
	if time.Since(r.failingSince) > failoverPeriod {
		limit = maxBackoff
	}
	half := r.backoff / 2
	r.backoff = min(2*r.backoff, limit)
	return half + rand.N(half)
}

// qualify turns the error of the last attempt into that of the whole operation.
func (r *retrier) qualify(e *Error) *Error { return e.withDefinite(e.Definite && !r.uncertain) }

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return contextError(ctx)
	}
}

// millis converts a duration for a field in which 0 would select a default.
func millis(d time.Duration) int32 { return int32(min(max(d.Milliseconds(), 1), math.MaxInt32)) }
