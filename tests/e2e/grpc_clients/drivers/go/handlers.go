package main

import (
	"context"
	"errors"

	"logcluster.example/clients/go/logcluster"
)

// A pool is a running call of Work or Process.
type pool struct {
	started chan started
	stop    context.CancelFunc
	done    chan struct{}
	err     error
}

type started struct {
	in     object
	target target
}

func startPool(r request, run func(context.Context, *pool) error) {
	ctx, stop := context.WithCancel(context.Background())
	p := &pool{started: make(chan started), stop: stop, done: make(chan struct{})}
	targets.Store(r.ID, p)
	go func() {
		p.err = run(ctx, p)
		close(p.done)
	}()
}

func (p *pool) perform(_ context.Context, r request) (any, error) {
	if r.Do == "close" {
		p.stop()
		<-p.done
		return nil, p.err
	}
	select {
	case s := <-p.started:
		targets.Store(r.ID, s.target)
		return s.in, nil
	case <-p.done:
		return nil, p.err
	}
}

// BadAddress is an application's own error type.
type BadAddress struct{ text string }

func (b *BadAddress) Error() string { return b.text }

// A task is a handler that waits for its result.
type task struct {
	ctx    context.Context
	result chan error
}

func newTask(ctx context.Context) task { return task{ctx, make(chan error, 1)} }

func (t task) context() context.Context { return t.ctx }

func (t task) perform(_ context.Context, r request) (any, error) {
	switch {
	case r.Do == "lost":
		cause := context.Cause(t.ctx)
		return cause != nil && cause != context.Canceled, nil // the context also ends after the handler
	case r.Fail == nil:
		t.result <- nil
	case r.Raise:
		t.result <- &BadAddress{*r.Fail}
	default:
		t.result <- errors.New(*r.Fail)
	}
	return nil, nil
}

type job[T any] struct {
	task
	*logcluster.Job[T]
}

func (j job[T]) perform(ctx context.Context, r request) (any, error) {
	switch r.Action {
	case "ack":
		return nil, j.Ack(ctx)
	case "retry":
		return nil, j.Retry(ctx, r.Delay.duration())
	case "reject":
		return nil, j.Reject(ctx, r.Reason)
	case "extend":
		return nil, j.Extend(ctx, r.Delay.duration())
	}
	return j.task.perform(ctx, r)
}
