package logcluster_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

func (b *broker) producer() *logcluster.Producer[string] {
	opened := start(func() *logcluster.Producer[string] { return must(logcluster.NewProducer(ctx, b.client, "t", text)) })
	b.expect("OpenProducer", &pb.OpenProducerRequest{}).reply(&pb.OpenProducerResponse{Token: []byte("first")})
	return <-opened
}

func (b *broker) expectSend(token string, isRetry bool, keys ...string) *call {
	b.Helper()
	var request pb.SendRequest
	c := b.expect("Send", &request)
	var got []string
	for _, r := range request.Records {
		got = append(got, string(r.Key))
	}
	b.equal([]any{string(request.Token), request.IsRetry, got}, []any{token, isRetry, keys})
	return c
}

func stored(offsets ...int64) *pb.SendResponse {
	return &pb.SendResponse{Token: []byte("next"), Offsets: offsets, Partitions: make([]int32, len(offsets))}
}

var invalidRecord = record{Headers: []logcluster.Header{{Key: "\xff"}}}

func keyed(key string) record { return record{Key: []byte(key)} }

func TestProducer(t *testing.T) {
	scenario(t, "retries the same records, and follows partial responses", func(b *broker) {
		p, reused := b.producer(), keyed("a")
		result := p.Send(ctx, reused)
		c := b.expectSend("first", false, "a")
		b.is(errorOf(result.Wait(cancelled())), context.Canceled)
		for _, reused.Key[0] = range []byte("bcd") {
			result = p.Send(ctx, reused)
		}
		c.end(errBroken)
		b.expectSend("first", true, "a").reply(stored())
		b.expectSend("next", false, "a").reply(stored(0))
		throttled := stored(1)
		throttled.ThrottleMs, throttled.MaxBytes = 2_000, 1
		b.expectSend("next", false, "b", "c", "d").reply(throttled)
		b.expectNone("Send", time.Second)
		b.expectSend("next", false, "c").reply(stored(2))
		b.expectSend("next", false, "d").reply(stored(3))
		b.equal(must(result.Wait(ctx)).Offset, int64(3))
		b.is(p.Close(), nil)
	})

	scenario(t, "keeps an unknown outcome, and exchanges the abandoned token", func(b *broker) {
		p := b.producer()
		p.Send(ctx, invalidRecord)
		p.Send(ctx, keyed("a"))
		flush := func() error { return p.Flush(ctx) }
		flushes := []<-chan error{start(flush), start(flush)}
		b.expectSend("first", false, "a").end(errBroken)
		b.expectSend("first", true, "a").end(refuse(logcluster.ErrUnknownTopicID, time.Millisecond))
		for _, flushed := range flushes {
			b.equal(b.is(<-flushed, logcluster.ErrUnknownTopicID).Definite, false)
		}
		p.Send(ctx, keyed("b"))
		var open pb.OpenProducerRequest
		b.expect("OpenProducer", &open).reply(&pb.OpenProducerResponse{Token: []byte("second")})
		b.equal(string(open.AbandonedToken), "first")
		b.expectSend("second", false, "b").reply(stored(0))
		b.is(p.Close(), nil)
	})

	scenario(t, "fails an invalid record alone", func(b *broker) {
		p := b.producer()
		b.is(errorOf(p.Send(ctx, invalidRecord).Wait(ctx)), logcluster.ErrInvalidRecord)
		b.is(errorOf(p.Send(ctx, record{Value: strings.Repeat("x", 8<<20)}).Wait(ctx)), logcluster.ErrMessageTooLarge)
		p.Send(ctx, keyed("a"))
		b.expectSend("first", false, "a").reply(stored(0))
		b.is(b.client.Close(), logcluster.ErrInvalidRecord)
	})

	scenario(t, "blocks while the buffer is full", func(b *broker) {
		p := b.producer()
		for range 8 {
			p.Send(ctx, record{Key: []byte("a"), Value: strings.Repeat("x", 4<<20)})
		}
		b.is(errorOf(p.Send(cancelled(), keyed("b")).Wait(ctx)), context.Canceled)
		blocked := start(func() *logcluster.Result { return p.Send(ctx, keyed("c")) })
		b.equal(len(blocked), 0)
		b.expectSend("first", false, "a").reply(stored(0))
		b.equal(len(blocked), 1)
	})

	scenario(t, "does not spend a timeout on each request of a backlog", func(b *broker) {
		p, began := b.producer(), time.Now()
		p.Send(ctx, keyed("a"))
		c := b.expectSend("first", false, "a")
		var last *logcluster.Result
		for range 5 {
			last = p.Send(ctx, keyed("b"))
		}
		small := stored(0)
		small.MaxBytes = 1
		c.reply(small)
		b.equal(b.is(p.Close(), logcluster.ErrRequestTimedOut).Definite, false)
		b.equal(b.is(errorOf(last.Wait(ctx)), logcluster.ErrRequestTimedOut).Definite, true)
		b.equal(time.Since(began).Round(time.Minute), 2*time.Minute)
	})

	scenario(t, "allocates little", func(b *broker) {
		p, r := b.producer(), record{Key: []byte("a"), Value: "value"}
		p.Send(ctx, r)
		b.expectSend("first", false, "a")
		if n := testing.AllocsPerRun(1_000, func() { p.Send(ctx, r) }); n > 5 {
			b.Errorf("%v allocations per record", n)
		}
	})

	scenario(t, "reports a send after Close at the next Close", func(b *broker) {
		p := b.producer()
		for _, closer := range []func() error{p.Close, b.client.Close} {
			b.is(closer(), nil)
			p.Send(ctx, record{})
			b.is(closer(), logcluster.ErrClosed)
		}
	})

	scenario(t, "counts the memory of headers", func(b *broker) {
		p, r := b.producer(), record{Headers: make([]logcluster.Header, 1_000)}
		for range 400 {
			p.Send(cancelled(), r)
		}
		b.equal(len(start(func() *logcluster.Result { return p.Send(ctx, r) })), 0)
	})
}
