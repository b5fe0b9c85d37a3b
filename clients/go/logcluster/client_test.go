package logcluster_test

import (
	"context"
	"encoding/base64"
	"math"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

func TestClient(t *testing.T) {
	scenario(t, "tries each address", func(b *broker) {
		b.equal(b.dials.Load(), int32(2))
	}, func(c *logcluster.Config) { c.Address = "localhost:2, localhost:1" })

	scenario(t, "leaves the frozen address of a name", func(b *broker) {
		b.equal(b.dials.Load(), int32(3))
	}, func(c *logcluster.Config) { c.Address = "refused_frozen_localhost:1" })

	scenario(t, "bounds its calls, and backs off on the same connection when they are shed", func(b *broker) {
		for range 300 {
			go b.client.Transact(ctx)
		}
		var calls []*call
		for range 256 {
			calls = append(calls, b.expectTransact("", false))
		}
		b.expectNone("Transact", time.Second)
		for range 44 {
			calls[0].decide(committed, "")
			calls = append(calls[1:], b.expectTransact("", false))
		}
		for _, c := range calls[1:] {
			c.decide(committed, "")
		}
		c := calls[0]
		for range 4 {
			c.end(status.Error(codes.Canceled, "CANCELLED"))
			b.expectTransact("", true).end(status.Error(codes.ResourceExhausted, ""))
			c = b.expectTransact("", true)
		}
		c.end(refuse(logcluster.ErrOverloaded, time.Millisecond))
		b.expectNone("Transact", 2*time.Second)
		b.equal(b.dials.Load(), int32(1))
	})

	scenario(t, "keeps a connection on which other calls are answered", func(b *broker) {
		go b.client.Transact(ctx)
		b.expectTransact("", false)
		time.Sleep(3 * time.Second)
		b.producer()
		b.expectTransact("", true)
		b.equal(b.dials.Load(), int32(1))
		b.expectTransact("", true)
		b.equal(b.dials.Load(), int32(2))
	})

	passwordFile := filepath.Join(t.TempDir(), "password")
	os.WriteFile(passwordFile, []byte("old\n"), 0o600)
	scenario(t, "follows a password file, and tries a refused password rarely", func(b *broker) {
		expect := func(password string) *call {
			c := b.expect("Transact", &pb.TransactRequest{})
			want := "Basic " + base64.StdEncoding.EncodeToString([]byte("ada:"+password))
			b.equal(metadata.ValueFromIncomingContext(c.Context(), "authorization"), []string{want})
			return c
		}
		go b.client.Transact(ctx)
		expect("old").end(refuse(logcluster.ErrAuthenticationFailed, 0))
		for range 9 {
			go b.client.Transact(ctx)
		}
		for range 2 {
			b.expectNone("Transact", 1900*time.Millisecond)
			expect("old").end(refuse(logcluster.ErrAuthenticationFailed, 0))
		}
		os.WriteFile(passwordFile, []byte("\uFEFF new \r\nignored"), 0o600)
		for range 10 {
			expect(" new ").decide(committed, "")
		}
		b.config.Password = "another"
		b.is(errorOf(logcluster.Connect(ctx, b.config)), logcluster.ErrInvalidConfig)
		b.config.Password, b.config.PasswordFile = "", passwordFile+".missing"
		b.is(errorOf(logcluster.Connect(ctx, b.config)), logcluster.ErrInvalidConfig)
	}, func(c *logcluster.Config) { c.User, c.PasswordFile = "ada", passwordFile })

	scenario(t, "marks a creation as a retry only if an attempt may have worked", func(b *broker) {
		created := start(func() logcluster.TopicInfo { return must(b.client.CreateTopic(ctx, logcluster.TopicConfig{Name: "t"})) })
		var request pb.CreateTopicRequest
		for _, err := range []error{refuse(logcluster.ErrOverloaded, time.Millisecond), errBroken} {
			b.expect("CreateTopic", &request).end(err)
			b.equal(request.IsRetry, false)
		}
		b.expect("CreateTopic", &request).reply(&pb.CreateTopicResponse{Topic: &pb.TopicInfo{Partitions: []*pb.PartitionInfo{{}}}})
		b.equal([]any{request.IsRetry, (<-created).Partitions[0].Leader}, []any{true, int32(-1)})
	})

	type traceKey struct{}
	scenario(t, "carries a trace from sends and transactions to handlers and loops", func(b *broker) {
		traced, p := context.WithValue(ctx, traceKey{}, "one"), b.producer()
		p.Send(traced, keyed("a"))
		c := b.expectSend("0:a")
		sent := logcluster.DecodeRecords(c.request.Batches[0].Records)[0]
		b.equal(headersOf(sent.Headers), "traceparent=one")
		c.answer(stored(0))
		own := record{Headers: []logcluster.Header{{Key: "traceparent", Value: []byte("own")}}}
		go b.client.Transact(traced, logcluster.To("t", text, record{Priority: 1}, own))
		var request pb.TransactRequest
		b.expect("Transact", &request).decide(committed, "")
		b.equal(headersOf(request.Outputs[0].Records[0].Headers), "logcluster.priority=1 traceparent=one")
		b.equal(headersOf(request.Outputs[0].Records[1].Headers), "traceparent=own")

		s, f := b.subscribe()
		sent.Value = []byte("0")
		f.pushRecords(0, sent)
		b.equal(must(s.Next(ctx, 1))[0].Context(ctx).Value(traceKey{}), "one")
		sent.Offset = 1
		f.pushRecords(0, sent)
		b.equal(b.process(s, logcluster.ProcessConfig[int]{}).handler(1).ctx.Value(traceKey{}), "one")
		w, response := b.startWork(logcluster.WorkConfig{}, 2), leases(1)
		response.Leases[0].Record = sent
		b.expectReceive(1).reply(response)
		b.equal(w.jobs[1].ctx.Value(traceKey{}), "one")
	}, func(c *logcluster.Config) {
		c.Propagator.Inject = func(ctx context.Context, h map[string]string) { h["traceparent"] = ctx.Value(traceKey{}).(string) }
		c.Propagator.Extract = func(ctx context.Context, h map[string]string) context.Context {
			return context.WithValue(ctx, traceKey{}, h["traceparent"])
		}
	})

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
		var calls []sendCall
		for _, p := range producers {
			p.Send(ctx, record{})
			calls = append(calls, b.expectSend())
		}
		calls[0].end(refuse(logcluster.ErrNotReady, time.Millisecond))
		for range calls {
			b.expectSend("0:!").answer(stored(0))
		}
		b.is(b.client.Close(), nil)
		b.equal(b.dials.Load(), int32(2))
	})

	scenario(t, "waits longer for a slow broker, and as long as it is told", func(b *broker) {
		start(func() error { return b.client.Transact(ctx) })
		for _, seconds := range []time.Duration{5, 10, 20, 30, 30} {
			deadline, _ := b.expect("Transact", &pb.TransactRequest{}).Context().Deadline()
			b.equal(time.Until(deadline), seconds*time.Second)
		}
		b.expectTransact("", true).end(refuse("Overloaded", 3*time.Second))
		b.expectNone("Transact", 2900*time.Millisecond)
		b.expectTransact("", true)
	})

	scenario(t, "closes workers before the producers that their handlers use", func(b *broker) {
		p, j := b.producer(), b.work(1).jobs[0]
		closed := start(b.client.Close)
		p.Send(ctx, keyed("a"))
		j.finish(nil)
		b.expectSend("0:a").answer(stored(0))
		b.settle("0 ACKNOWLEDGE 0", done)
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
		b.expectSend()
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
			b.expectSend("0:a").answer(stored(0))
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

	scenario(t, "has nothing to report of an idle worker at a shutdown", func(b *broker) {
		w := b.startWork(logcluster.WorkConfig{}, 0)
		b.expectReceive(1)
		b.is(b.client.Shutdown(cancelled()), nil)
		b.is(<-w.result, nil)
		b.is(<-b.startWork(logcluster.WorkConfig{}, 0).result, logcluster.ErrClosed)
	})

	scenario(t, "ends a shutdown in time although a handler still runs", func(b *broker) {
		w, began := b.work(1), time.Now()
		w.jobs[0].rest <- func() error { time.Sleep(time.Minute); return nil }
		limit, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		b.is(b.client.Shutdown(limit), logcluster.ErrClosed)
		b.equal(time.Since(began), time.Second)
		b.is(<-w.result, logcluster.ErrClosed)
		b.is(context.Cause(w.jobs[0].ctx), logcluster.ErrClosed)
		time.Sleep(time.Minute)
	})
}
