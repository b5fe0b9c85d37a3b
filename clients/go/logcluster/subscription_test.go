package logcluster_test

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

// A feed is the broker's end of a subscription to one partition.
type feed struct {
	*call
	acknowledged   atomic.Int64
	requests       atomic.Int64
	recalled, left atomic.Bool
}

// accept expects a stream that continues after an offset, and delivers the values.
func (b *broker) accept(after int64, values ...string) *feed {
	b.Helper()
	var request pb.SubscribeRequest
	f := &feed{call: b.expect("Subscribe", &request)}
	f.acknowledged.Store(-1)
	go func() {
		var err error
		for ; err == nil; err = f.RecvMsg(&request) {
			f.requests.Add(1)
			f.recalled.CompareAndSwap(false, request.Recalled)
			for _, a := range request.Acknowledgements {
				f.acknowledged.Store(a.Offset)
			}
		}
		f.left.Store(err == io.EOF)
	}()
	synctest.Wait()
	b.equal(f.acknowledged.Load(), after)
	batch := &pb.PartitionRecords{Topic: "t", Cursor: []byte("cursor")}
	for i, value := range values {
		batch.Records = append(batch.Records, &pb.Record{Offset: after + 1 + int64(i), Value: []byte(value)})
	}
	f.push(&pb.SubscribeResponse{Partitions: []*pb.PartitionRecords{batch}})
	return f
}

func (f *feed) push(response *pb.SubscribeResponse) {
	f.SendMsg(response)
	synctest.Wait()
}

func (b *broker) subscribe(values ...string) (*logcluster.Subscription[int], *feed) {
	config := logcluster.SubscribeConfig{Topics: []string{"t"}, Group: "g"}
	opened := start(func() *logcluster.Subscription[int] {
		return must(logcluster.Subscribe(ctx, b.client, logcluster.JSON[int](), config))
	})
	f := b.accept(-1, values...)
	return <-opened, f
}

// askNext finishes the current message without waiting for another.
func (b *broker) askNext(s *logcluster.Subscription[int]) {
	b.Helper()
	brief, cancel := context.WithTimeout(ctx, time.Nanosecond)
	defer cancel()
	b.is(errorOf(s.Next(brief, 1)), context.DeadlineExceeded)
	synctest.Wait()
}

func TestSubscription(t *testing.T) {
	scenario(t, "repeats the message at which a loop was left", func(b *broker) {
		s, _ := b.subscribe("0", "1", "2")
		for message := range s.Messages(ctx) {
			b.is(errorOf(s.Next(ctx, 1)), logcluster.ErrInvalidRequest)
			if message.Value == 1 {
				break
			}
		}
		b.askNext(s)
		b.accept(0, "1", "2")
		for message := range s.Messages(ctx) {
			b.equal(message.Value, 1)
			s.Ack()
			break
		}
		b.equal(must(s.Next(ctx, 1))[0].Value, 2)
		for range s.Messages(cancelled()) {
			b.Fatal("the loop ran after its context had ended")
		}
	})

	scenario(t, "passes an undecodable message only after Ack", func(b *broker) {
		s, _ := b.subscribe("0", "?", "2")
		var failed []bool
		for batch, err := range s.Batches(ctx, 10) {
			b.equal(len(batch), 1)
			failed = append(failed, err != nil)
		}
		b.equal(failed, []bool{false, true})
		b.askNext(s)
		b.accept(0, "?", "2")
		for message, err := range s.Messages(ctx) {
			if message.Offset == 2 {
				return
			}
			b.is(err, logcluster.ErrUndecodableRecord)
			s.Ack()
		}
		b.Fatal("the loop ended at a skipped message")
	})

	scenario(t, "coalesces acknowledgements, and sends keepalives", func(b *broker) {
		s, f := b.subscribe("0", "1", "2", "3", "4", "5", "6", "7")
		for range 4 {
			must(s.Next(ctx, 1))
			synctest.Wait()
		}
		time.Sleep(150 * time.Millisecond)
		b.equal([]int64{f.requests.Load(), f.acknowledged.Load()}, []int64{2, 2})
		time.Sleep(time.Second)
		b.equal(f.requests.Load(), int64(3))
		must(s.Next(ctx, 2))
		must(s.Next(ctx, 1)) // more than half are done
		synctest.Wait()
		b.equal(f.acknowledged.Load(), int64(5))
	})

	scenario(t, "answers a recall when nothing is current", func(b *broker) {
		s, f := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		f.push(&pb.SubscribeResponse{Recall: true})
		b.equal(f.recalled.Load(), false)
		next := start(func() error { return errorOf(s.Next(ctx, 1)) })
		b.equal([]any{f.recalled.Load(), f.acknowledged.Load(), len(next)}, []any{true, int64(0), 0})
	})

	scenario(t, "replaces a silent stream after the current message, however long it takes", func(b *broker) {
		s, _ := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		b.expectNone("Subscribe", time.Minute)
		b.down.Store(true)
		b.askNext(s)
		b.expectNone("Subscribe", 20*time.Second)
		b.down.Store(false)
		b.accept(0, "10")
		b.equal(must(s.Next(ctx, 1))[0].Value, 10)
	}, func(c *logcluster.Config) { c.Timeout = 10 * time.Second })

	scenario(t, "repeats the message during which its context ended", func(b *broker) {
		s, _ := b.subscribe("0", "1")
		loop, cancel := context.WithCancel(ctx)
		defer cancel()
		for range s.Messages(loop) {
			cancel()
		}
		b.askNext(s)
		b.accept(-1)
	})

	scenario(t, "sees a failed send once, even while the client closes", func(b *broker) {
		p := b.producer()
		s, _ := b.subscribe("0")
		for range s.Messages(ctx) {
			p.Send(ctx, invalidRecord)
			go b.client.Close()
			synctest.Wait()
			b.is(p.Flush(ctx), logcluster.ErrInvalidRecord)
			b.is(p.Flush(ctx), nil)
		}
	})

	var tokens atomic.Int32
	scenario(t, "outlasts a stale token", func(b *broker) {
		s, f := b.subscribe()
		f.end(refuse(logcluster.ErrAuthenticationFailed, 0))
		c := b.expect("Subscribe", &pb.SubscribeRequest{})
		b.equal(metadata.ValueFromIncomingContext(c.Context(), "authorization"), []string{"Bearer 3"})
		c.end(refuse(logcluster.ErrAuthenticationFailed, 0))
		b.accept(-1, "0")
		must(s.Next(ctx, 1))
		b.work(1).jobs[0].finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
		for range 2 {
			b.expect("Receive", &pb.ReceiveRequest{}).end(refuse(logcluster.ErrAuthenticationFailed, 0))
		}
	}, func(c *logcluster.Config) {
		c.Token = func(context.Context) (string, error) { return fmt.Sprint(tokens.Add(1)), nil }
	})

	scenario(t, "reconnects to commit at Close", func(b *broker) {
		s, f := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		must(s.Next(ctx, 1))
		f.end(nil) // not a confirmation, because the client has not left
		closed := start(s.Close)
		f = b.accept(0, "1")
		b.equal([]any{f.left.Load(), len(closed)}, []any{true, 0})
		f.end(nil)
		b.is(<-closed, nil)
	})

	scenario(t, "reports an unconfirmed commit", func(b *broker) {
		s, _ := b.subscribe("0")
		must(s.Next(ctx, 1))
		s.Ack()
		b.is(s.Close(), logcluster.ErrRequestTimedOut)
	})
}
