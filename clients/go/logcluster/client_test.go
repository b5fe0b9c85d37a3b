package logcluster_test

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

func TestClient(t *testing.T) {
	scenario(t, "tries each address", func(b *broker) {
		b.equal(b.dials.Load(), int32(2))
	}, func(c *logcluster.Config) { c.Address = "localhost:2, localhost:1" })

	scenario(t, "accepts an unlimited timeout", func(b *broker) {
		began := time.Now()
		b.producer()
		b.equal(time.Since(began), time.Duration(0))
	}, func(c *logcluster.Config) { c.Timeout = math.MaxInt64 })

	scenario(t, "gives up connecting after five seconds", func(b *broker) {
		b.down.Store(true)
		began := time.Now()
		b.equal(b.is(errorOf(logcluster.Connect(ctx, b.config)), logcluster.ErrBrokerNotAvailable).Definite, true)
		b.equal(time.Since(began).Round(time.Second), 5*time.Second)
	})

	scenario(t, "refuses to send a password in the clear", func(b *broker) {
		b.config.Address, b.config.User = "localhost:1,broker.invalid:1", "ada"
		b.is(errorOf(logcluster.Connect(ctx, b.config)), logcluster.ErrInvalidConfig)
	})

	scenario(t, "replaces a failed connection once, and repeats its other calls", func(b *broker) {
		producers := []*logcluster.Producer[string]{b.producer(), b.producer(), b.producer()}
		var calls []*call
		for _, p := range producers {
			p.Send(ctx, record{})
			calls = append(calls, b.expect("Send", &pb.SendRequest{}))
		}
		calls[0].end(refuse(logcluster.ErrNotReady, time.Millisecond))
		for range calls {
			b.expectSend("first", true, "").reply(stored(0))
		}
		b.is(b.client.Close(), nil)
		b.equal(b.dials.Load(), int32(2))
	})

	scenario(t, "waits longer for a slow broker, and as long as it is told", func(b *broker) {
		b.producer().Send(ctx, record{})
		for _, seconds := range []time.Duration{5, 10, 20, 30, 30} {
			deadline, _ := b.expect("Send", &pb.SendRequest{}).Context().Deadline()
			b.equal(time.Until(deadline), seconds*time.Second)
		}
		b.expect("Send", &pb.SendRequest{}).end(refuse("Overloaded", 3*time.Second))
		b.expectNone("Send", 2900*time.Millisecond)
		b.expect("Send", &pb.SendRequest{})
	})

	scenario(t, "closes workers before the producers that their handlers use", func(b *broker) {
		p, j := b.producer(), b.work(1).jobs[0]
		closed := start(b.client.Close)
		p.Send(ctx, keyed("a"))
		j.finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
		b.expectSend("first", false, "a").reply(stored(0))
		b.is(<-closed, nil)
	})

	scenario(t, "does not retry a request that cannot be encoded", func(b *broker) {
		b.is(errorOf(logcluster.NewProducer(ctx, b.client, "\xff", text)), logcluster.ErrInvalidRequest)
		config := logcluster.SubscribeConfig{Group: "\xff"}
		b.is(errorOf(logcluster.Subscribe(ctx, b.client, text, config)), logcluster.ErrInvalidRequest)
	})

	scenario(t, "reports what a shutdown abandons", func(b *broker) {
		p := b.producer()
		p.Send(ctx, record{})
		b.expect("Send", &pb.SendRequest{})
		b.equal(b.is(b.client.Shutdown(cancelled()), logcluster.ErrClosed).Definite, false)
		b.is(errorOf(p.Send(ctx, record{}).Wait(ctx)), logcluster.ErrClosed)
		b.is(b.client.Transact(ctx), logcluster.ErrClosed)
		b.is(errorOf(logcluster.NewProducer(ctx, b.client, "t", text)), logcluster.ErrClosed)
	})

	scenario(t, "lets a loop finish its message before an older producer closes", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0", "1")
		var closed <-chan error
		for range s.Messages(ctx) {
			closed = start(b.client.Close)
			p.Send(ctx, keyed("a"))
			b.expectSend("first", false, "a").reply(stored(0))
		}
		synctest.Wait()
		b.equal([]any{f.acknowledged.Load(), f.left.Load()}, []any{int64(0), true})
		f.end(nil)
		b.is(<-closed, nil)
	})

	scenario(t, "gives up the message of a loop that waits for Close", func(b *broker) {
		s, f := b.subscribe("0")
		for range s.Messages(ctx) {
			b.is(b.client.Close(), nil)
			b.equal(must(s.Transact(ctx)), false)
		}
		b.equal(f.acknowledged.Load(), int64(-1))
	})

	scenario(t, "spends one timeout on closing all subscriptions", func(b *broker) {
		for range 3 {
			s, _ := b.subscribe("0")
			must(s.Next(ctx, 1))
			s.Ack()
		}
		began := time.Now()
		b.is(b.client.Close(), logcluster.ErrRequestTimedOut)
		b.equal(time.Since(began), 2*time.Minute)
	})

	scenario(t, "ends a shutdown in time although a handler still runs", func(b *broker) {
		w, began := b.work(1), time.Now()
		w.jobs[0].rest <- func() error { time.Sleep(time.Minute); return nil }
		limit, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		b.is(b.client.Shutdown(limit), logcluster.ErrClosed)
		b.equal(time.Since(began), time.Second)
		b.is(<-w.result, logcluster.ErrClosed)
	})
}
