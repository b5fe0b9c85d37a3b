package logcluster_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

var errFailed = errors.New("it failed")

type heldTask struct {
	ctx    context.Context
	result chan error
}

// processing is a call of Process whose handlers wait for finish.
type processing struct {
	mu       sync.Mutex
	handlers map[int64]heldTask
	stop     func()
	result   <-chan error
}

func (b *broker) process(s *logcluster.Subscription[int], config logcluster.ProcessConfig[int]) *processing {
	ctx, stop := context.WithCancel(ctx)
	p := &processing{handlers: map[int64]heldTask{}, stop: stop}
	p.result = start(func() error {
		return s.Process(ctx, config, func(ctx context.Context, message logcluster.Message[int]) error {
			t := heldTask{ctx, make(chan error, 1)}
			p.mu.Lock()
			p.handlers[message.Offset] = t
			p.mu.Unlock()
			select {
			case err := <-t.result:
				return err
			case <-b.Context().Done():
				return nil
			}
		})
	})
	return p
}

func (p *processing) handler(offset int64) heldTask {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.handlers[offset]
}

func (p *processing) finish(offset int64, err error) {
	p.mu.Lock()
	p.handlers[offset].result <- err
	delete(p.handlers, offset)
	p.mu.Unlock()
	synctest.Wait()
}

func (b *broker) running(p *processing, offsets ...int64) {
	b.Helper()
	synctest.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	b.equal(slices.Sorted(maps.Keys(p.handlers)), offsets)
}

func TestProcess(t *testing.T) {
	type config = logcluster.ProcessConfig[int]
	always := func(logcluster.Message[int], error, int) bool { return true }

	scenario(t, "runs each key in order, and lets any slot take any key", func(b *broker) {
		s, f := b.subscribe("a:0", "a:1", "b:2", "3", "4", "b:5")
		p := b.process(s, config{Concurrency: 3})
		b.running(p, 0, 2, 3)
		p.finish(2, nil)
		p.finish(3, nil)
		b.running(p, 0, 4, 5)
		b.equal(f.settled(), int64(-1))
		p.finish(0, nil)
		p.finish(1, nil)
		b.equal(f.settled(), int64(3))
	})

	scenario(t, "stops at an error, and repeats only what is unfinished", func(b *broker) {
		s, f := b.subscribe("0", "1", "2", "3")
		p := b.process(s, config{Concurrency: 3})
		p.finish(1, errFailed)
		p.finish(2, nil)
		b.running(p, 0)
		b.equal(len(p.result), 0)
		p.finish(0, nil)
		b.is(<-p.result, errFailed)
		b.equal(f.settled(), int64(0))
		p = b.process(s, config{Concurrency: 3})
		f = b.accept(0, "1", "2", "3")
		b.running(p, 1, 3)
		p.finish(1, nil)
		b.equal(f.settled(), int64(2))
	})

	scenario(t, "retries with a growing pause that delays only the key", func(b *broker) {
		s, f := b.subscribe("a:0", "a:1", "b:2")
		p := b.process(s, config{Retry: func(m logcluster.Message[int], _ error, attempt int) bool {
			if attempt == 3 {
				m.Ack()
			}
			return true
		}})
		p.finish(0, errFailed)
		p.finish(2, nil)
		for _, pause := range []time.Duration{100 * time.Millisecond, 200 * time.Millisecond} {
			time.Sleep(pause - 1)
			b.running(p)
			time.Sleep(1)
			b.running(p, 0)
			p.finish(0, errFailed)
		}
		b.running(p, 1)
		b.equal(f.settled(), int64(0))
	})

	scenario(t, "ends a handler at its time limit, although it never returns", func(b *broker) {
		s, f := b.subscribe("0")
		p := b.process(s, config{TimeLimit: time.Second})
		b.is(<-p.result, logcluster.ErrTimeLimitExceeded)
		b.is(context.Cause(p.handler(0).ctx), logcluster.ErrTimeLimitExceeded)
		p.finish(0, nil)
		b.equal(f.settled(), int64(-1))
	})

	for name, interrupt := range map[string]func(*processing, *feed){
		"recall": func(_ *processing, f *feed) { f.push(&pb.SubscribeResponse{Recall: true, RecallMs: 60_000}) },
		"stop":   func(p *processing, _ *feed) { p.stop() },
	} {
		scenario(t, "fills only the gaps at a "+name, func(b *broker) {
			s, f := b.subscribe("a:0", "a:1", "b:2", "b:3")
			p := b.process(s, config{Concurrency: 2})
			interrupt(p, f)
			p.finish(2, nil)
			p.finish(0, nil)
			b.running(p, 1)
			b.equal([]any{f.recalled.Load(), len(p.result)}, []any{false, 0})
			p.finish(1, nil)
			b.equal([]any{f.settled(), f.recalled.Load() || len(p.result) == 1}, []any{int64(2), true})
		})
	}

	scenario(t, "gives up gaps after a while, and does not repeat what it has finished", func(b *broker) {
		s, f := b.subscribe("a:0", "a:1", "b:2")
		p := b.process(s, config{Concurrency: 2})
		p.finish(2, nil)
		f.push(&pb.SubscribeResponse{Recall: true, RecallMs: 4_000})
		time.Sleep(1100 * time.Millisecond)
		p.finish(0, nil)
		b.equal([]any{f.settled(), f.recalled.Load()}, []any{int64(0), true})
		f.deliver(0, "a:1", "b:2")
		b.running(p, 1)
		p.finish(1, nil)
		b.equal(f.settled(), int64(2))
	})

	scenario(t, "gives up a waiting retry at a recall, with the rest of its key", func(b *broker) {
		s, f := b.subscribe("a:0", "a:1", "b:2")
		p := b.process(s, config{Retry: always})
		p.finish(0, errFailed)
		p.finish(2, nil)
		f.push(&pb.SubscribeResponse{Recall: true, RecallMs: 60_000})
		b.equal([]any{f.settled(), f.recalled.Load()}, []any{int64(-1), true})
		b.running(p)
		f.deliver(0, "a:1", "b:2") // the first has expired meanwhile
		p.finish(1, nil)
		b.equal(f.settled(), int64(2))
	})

	scenario(t, "never runs a key twice across a reconnection", func(b *broker) {
		s, f := b.subscribe("a:0", "a:1")
		p := b.process(s, config{Concurrency: 2, Retry: always})
		first := p.handler(0)
		f.end(errBroken)
		f = b.accept(-1, "a:0", "a:1")
		b.running(p, 0)
		b.equal([]any{p.handler(0).result == first.result, f.busy.Load()}, []any{true, false})
		p.finish(0, errFailed)
		time.Sleep(time.Second)
		p.finish(0, nil)
		b.running(p, 1)
	})

	scenario(t, "cancels its handlers at a shutdown", func(b *broker) {
		s, _ := b.subscribe("0")
		p := b.process(s, config{})
		b.client.Shutdown(cancelled())
		b.is(<-p.result, logcluster.ErrClosed)
		b.is(context.Cause(p.handler(0).ctx), logcluster.ErrClosed)
	})
}
