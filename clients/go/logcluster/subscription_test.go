package logcluster_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strings"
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
	acknowledged         atomic.Int64
	requests             atomic.Int64
	slowestMs            atomic.Int32
	recalled, left, busy atomic.Bool
	cursor               []byte
	pass                 string
}

// accept expects a stream that continues after an offset, and delivers the values.
func (b *broker) accept(after int64, values ...string) *feed {
	b.Helper()
	var request pb.SubscribeRequest
	f := &feed{call: b.expect("Subscribe", &request), cursor: []byte(rand.Text()), pass: "pass"}
	f.acknowledged.Store(-1)
	go func() {
		var err error
		for ; err == nil; err = f.RecvMsg(&request) {
			f.requests.Add(1)
			f.busy.Store(request.IsBusy)
			f.slowestMs.Store(request.SlowestMs)
			f.recalled.CompareAndSwap(false, request.Recalled)
			for _, a := range request.Acknowledgements {
				f.acknowledged.Store(a.Offset)
			}
		}
		f.left.Store(err == io.EOF)
	}()
	synctest.Wait()
	b.equal(f.acknowledged.Load(), after)
	f.deliver(after, values...)
	return f
}

// deliver takes values of the form "VALUE" or "KEY:VALUE".
func (f *feed) deliver(after int64, values ...string) {
	var records []*pb.Record
	for i, value := range values {
		r := &pb.Record{Offset: after + 1 + int64(i), Value: []byte(value)}
		if key, value, ok := strings.Cut(value, ":"); ok {
			r.Key, r.Value = []byte(key), []byte(value)
		}
		records = append(records, r)
	}
	f.pushRecords(0, records...)
}

func (f *feed) pushRecords(partition int32, records ...*pb.Record) {
	f.push(&pb.SubscribeResponse{Partitions: []*pb.PartitionRecords{f.encode(partition, records...)}})
}

func (f *feed) encode(partition int32, records ...*pb.Record) *pb.PartitionRecords {
	batches := []*pb.EncodedRecords{logcluster.EncodeRecords(records...)}
	return &pb.PartitionRecords{Topic: "t", Partition: partition, Cursor: f.cursor, PassId: f.pass, Batches: batches}
}

// settled returns the acknowledged offset, once the client has had time to send it.
func (f *feed) settled() int64 {
	time.Sleep(250 * time.Millisecond)
	return f.acknowledged.Load()
}

func (f *feed) slowest() time.Duration { return time.Duration(f.slowestMs.Load()) * time.Millisecond }

func (f *feed) keepAlive(d time.Duration) {
	for range d / time.Second {
		time.Sleep(time.Second)
		f.push(&pb.SubscribeResponse{})
	}
}

func (f *feed) push(response *pb.SubscribeResponse) {
	f.SendMsg(response)
	synctest.Wait()
}

func (b *broker) subscribe(values ...string) (*logcluster.Subscription[int], *feed) {
	return b.subscribeWith(logcluster.SubscribeConfig{}, values...)
}

func (b *broker) subscribeWith(config logcluster.SubscribeConfig, values ...string) (*logcluster.Subscription[int], *feed) {
	config.Topics, config.Group = []string{"t"}, "g"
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
		s, f := b.subscribeWith(logcluster.SubscribeConfig{MaxUnacknowledged: 8}, "0", "1", "2", "3", "4", "5", "6", "7")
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

	scenario(t, "does not acknowledge a trickle record by record", func(b *broker) {
		s, f := b.subscribe()
		for offset := range int64(20) {
			f.deliver(offset-1, "0")
			must(s.Next(ctx, 1))
			s.Ack()
		}
		b.equal([]int64{f.settled(), f.requests.Load()}, []int64{19, 2})
	})

	scenario(t, "replaces a silent stream during a message, and says that it is busy", func(b *broker) {
		s, _ := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		b.down.Store(true)
		b.expectNone("Subscribe", 20*time.Second)
		b.down.Store(false)
		f := b.accept(-1, "0", "10")
		b.equal(f.busy.Load(), true)
		b.equal(must(s.Next(ctx, 1))[0].Value, 10)
		b.equal([]any{f.settled(), f.slowest() >= 20*time.Second}, []any{int64(0), true})
		b.askNext(s)
		b.equal([]any{f.settled(), f.busy.Load()}, []any{int64(1), false})
	}, func(c *logcluster.Config) { c.Timeout = 10 * time.Second })

	scenario(t, "commits manual acknowledgements up to the first gap, and keeps them across streams", func(b *broker) {
		s, f := b.subscribeWith(logcluster.SubscribeConfig{ManualAck: true}, "0", "1", "2", "3")
		var messages []logcluster.Message[int]
		for message := range s.Messages(ctx) {
			if messages = append(messages, message); len(messages) == 4 {
				break
			}
		}
		b.is(errorOf(s.Transact(ctx)), logcluster.ErrInvalidRequest)
		go messages[2].Ack()
		messages[0].Ack()
		messages[0].Ack()
		b.equal(f.settled(), int64(0))
		f.end(errBroken)
		f = b.accept(0, "1", "2", "3", "4")
		b.equal(must(s.Next(ctx, 10))[0].Value, 4)
		messages[1].Ack()
		b.equal(f.settled(), int64(2))
	})

	scenario(t, "forgets what lies below a position, or belongs to another pass", func(b *broker) {
		s, f := b.subscribeWith(logcluster.SubscribeConfig{ManualAck: true}, "0", "1", "2")
		old := must(s.Next(ctx, 3))
		old[1].Ack()
		f.push(&pb.SubscribeResponse{Positions: []*pb.Acknowledgement{{Topic: "t", Cursor: f.cursor, PassId: f.pass}}})
		b.equal(f.settled(), int64(1))
		f.pass = "after a reset"
		f.deliver(-1, "0", "1", "2")
		b.equal(len(must(s.Next(ctx, 3))), 3)
		old[2].Ack()
		b.equal(f.settled(), int64(1))
	})

	scenario(t, "skips records below the first offset, and uses the time of the append", func(b *broker) {
		s, f := b.subscribe()
		records := f.encode(0, &pb.Record{}, &pb.Record{Offset: 1, TimestampMs: new(int64(5))})
		records.FirstOffset = 11
		records.Batches[0].BaseOffset, records.Batches[0].BaseTimestampMs, records.Batches[0].IsAppendTime = 10, new(int64(70)), true
		f.push(&pb.SubscribeResponse{Partitions: []*pb.PartitionRecords{records}})
		message := must(s.Next(ctx, 2))[0]
		b.equal([]any{message.Offset, message.Timestamp.UnixMilli(), message.Tombstone}, []any{int64(11), int64(70), true})
	})

	for want, records := range map[logcluster.ErrorName]*pb.PartitionRecords{
		logcluster.ErrUnsupportedVersion: {Records: []*pb.Record{{}}},
		logcluster.ErrCorruptMessage:     {Batches: []*pb.EncodedRecords{{Data: []byte{9}}}},
	} {
		scenario(t, "ends with "+string(want), func(b *broker) {
			s, f := b.subscribe()
			f.push(&pb.SubscribeResponse{Partitions: []*pb.PartitionRecords{records}})
			b.is(errorOf(s.Next(ctx, 1)), want)
		})
	}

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
