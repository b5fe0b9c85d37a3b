package logcluster_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

func layoutOf(partitions int32) *pb.TopicLayout {
	return &pb.TopicLayout{PartitionCount: partitions, Partitioner: "murmur2", MaxBatchBytes: 5 << 20, MaxRequestBytes: 8 << 20}
}

func (b *broker) producer() *logcluster.Producer[string] {
	opened := start(func() *logcluster.Producer[string] { return must(logcluster.NewProducer(ctx, b.client, "t", text)) })
	b.answerOpen()
	return <-opened
}

func (b *broker) answerOpen() {
	b.expect("OpenProducer", &pb.OpenProducerRequest{}).reply(&pb.OpenProducerResponse{Token: []byte("token"), Layout: b.layout})
}

type sendCall struct {
	*call
	broker  *broker
	request *pb.SendBatchesRequest
}

// expectSend checks each batch, as "PARTITION:KEYS", with "@TOKEN", "+ABANDONED" and "!" for a retry.
func (b *broker) expectSend(want ...string) sendCall {
	b.Helper()
	request := &pb.SendBatchesRequest{}
	c := b.expect("SendBatches", request)
	var got []string
	for _, batch := range request.Batches {
		text := fmt.Sprint(batch.Partition, ":")
		for _, r := range logcluster.DecodeRecords(batch.Records) {
			text += string(r.Key)
		}
		if batch.LaneToken != nil {
			text += "@" + string(batch.LaneToken)
		}
		if batch.AbandonedCount > 0 {
			text += fmt.Sprint("+", batch.AbandonedCount)
		}
		if batch.IsRetry {
			text += "!"
		}
		got = append(got, text)
	}
	if want != nil {
		b.equal(got, want)
	}
	return sendCall{c, b, request}
}

func (c sendCall) answer(results ...*pb.BatchResult) {
	c.reply(&pb.SendBatchesResponse{Results: results, Layout: c.broker.layout})
}

func stored(offset int64) *pb.BatchResult {
	return &pb.BatchResult{Outcome: pb.BatchOutcome_BATCH_OUTCOME_STORED, LaneToken: []byte("s"), BaseOffset: offset}
}

func failed(name logcluster.ErrorName) *pb.BatchResult {
	detail := &pb.ErrorDetail{Name: string(name), Definite: true}
	return &pb.BatchResult{Outcome: pb.BatchOutcome_BATCH_OUTCOME_FAILED, LaneToken: []byte("f"), Error: detail}
}

var (
	pending       = &pb.BatchResult{Outcome: pb.BatchOutcome_BATCH_OUTCOME_PENDING, Error: &pb.ErrorDetail{Name: "LeaderNotAvailable", Retriable: true}}
	misrouted     = &pb.BatchResult{Outcome: pb.BatchOutcome_BATCH_OUTCOME_MISROUTED, LaneToken: []byte("m")}
	invalidRecord = record{Headers: []logcluster.Header{{Key: "\xff"}}}
)

func keyed(key string) record { return record{Key: []byte(key)} }

func pinned(key string, partition int32) record {
	return record{Key: []byte(key), Partition: &partition}
}

func TestProducer(t *testing.T) {
	scenario(t, "repeats a batch unchanged, and follows the throttle", func(b *broker) {
		p, reused := b.producer(), keyed("a")
		result := p.Send(ctx, reused)
		c := b.expectSend("0:a")
		b.is(errorOf(result.Wait(cancelled())), context.Canceled)
		for _, reused.Key[0] = range []byte("bcd") {
			result = p.Send(ctx, reused)
		}
		c.end(errBroken)
		b.expectSend("0:a!").answer(pending)
		b.expectSend("0:a!").reply(&pb.SendBatchesResponse{Results: []*pb.BatchResult{stored(0)}, Layout: b.layout, ThrottleMs: 2_000})
		b.expectNone("SendBatches", time.Second)
		b.expectSend("0:bcd@s").answer(stored(1))
		b.equal(must(result.Wait(ctx)).Offset, int64(3))
		b.is(p.Close(), nil)
	})

	scenario(t, "keeps an unknown outcome for all concurrent flushes", func(b *broker) {
		p := b.producer()
		p.Send(ctx, invalidRecord)
		p.Send(ctx, keyed("a"))
		flush := func() error { return p.Flush(ctx) }
		flushes := []<-chan error{start(flush), start(flush)}
		b.expectSend("0:a").end(errBroken)
		b.expectSend("0:a!").end(refuse(logcluster.ErrUnknownTopicID, time.Millisecond))
		for _, flushed := range flushes {
			b.equal(b.is(<-flushed, logcluster.ErrUnknownTopicID).Definite, false)
		}
		p.Send(ctx, keyed("b"))
		b.expectSend("0:b+1").answer(misrouted)
		b.expectSend("0:b@m").answer(stored(0))
		b.is(p.Close(), nil)
	})

	scenario(t, "refuses a record alone, and only by a fresh layout", func(b *broker) {
		b.layout.RequiresKey = true
		p := b.producer()
		sending := start(func() *logcluster.Result { return p.Send(ctx, pinned("a", 1)) })
		b.layout.PartitionCount = 2
		b.answerOpen()
		b.expectSend("1:a").answer(stored(0))
		b.equal(must((<-sending).Wait(ctx)).Partition, int32(1))
		for want, records := range map[logcluster.ErrorName][]record{
			logcluster.ErrMessageTooLarge:         {{Key: []byte{}, Value: strings.Repeat("x", 5<<20)}},
			logcluster.ErrUnknownTopicOrPartition: {pinned("a", 2), pinned("a", -1)},
			logcluster.ErrInvalidRecord: {
				invalidRecord, {}, {Key: []byte{}, MessageID: "m", Tombstone: true},
			},
			logcluster.ErrInvalidTimestamp: {{Timestamp: time.UnixMilli(-1)}, {Timestamp: time.Now(), Delay: 1}},
			logcluster.ErrInvalidRequest: {
				{TTL: -1}, {Delay: 9_000 * time.Hour}, {MessageID: "m", Delay: 1}, {MessageID: strings.Repeat("m", 513)},
			},
		} {
			for _, r := range records {
				b.equal(b.is(errorOf(p.Send(ctx, r).Wait(ctx)), want).Definite, true)
			}
		}
		b.equal(p.Close() != nil, true)
	})

	scenario(t, "sends past a stalled partition, which cannot fill the buffer", func(b *broker) {
		b.layout.PartitionCount = 2
		p, large := b.producer(), pinned("a", 0)
		large.Value = strings.Repeat("x", 4<<20)
		for range 4 {
			p.Send(ctx, large)
		}
		b.expectSend("0:a").answer(pending)
		stalled := b.expectSend("0:a!")
		b.is(errorOf(p.Send(cancelled(), large).Wait(ctx)), context.Canceled)
		blocked := start(func() *logcluster.Result { return p.Send(ctx, large) })
		for range 3 {
			result := p.Send(ctx, record{})
			b.expectSend().answer(stored(0))
			b.equal(must(result.Wait(ctx)).Partition, int32(1))
		}
		b.equal(len(blocked), 0)
		stalled.answer(stored(0))
		b.equal(len(blocked), 1)
	})

	scenario(t, "moves keyless records on after each batch, past offline partitions", func(b *broker) {
		b.layout.PartitionCount, b.layout.OfflinePartitions = 3, []int32{1}
		p, used := b.producer(), map[int32]int{}
		for range 4 {
			p.Send(ctx, record{})
			c := b.expectSend()
			used[c.request.Batches[0].Partition]++
			c.answer(stored(0))
		}
		b.equal(used, map[int32]int{0: 2, 2: 2})
	})

	scenario(t, "assigns records again, in order, once no batch is open at the broker", func(b *broker) {
		b.layout.PartitionCount = 2
		p := b.producer()
		p.Send(ctx, pinned("x", 1))
		b.expectSend("1:x").answer(pending)
		stalled := b.expectSend("1:x!")
		first := p.Send(ctx, keyed("a")) // moves from partition 0 to 4
		c := b.expectSend("0:a")
		p.Send(ctx, pinned("y", 0))
		b.layout = layoutOf(6)
		c.answer(misrouted)
		second := p.Send(ctx, keyed("a"))
		b.expectNone("SendBatches", time.Second)
		stalled.answer(stored(0))
		c = b.expectSend("4:aa", "0:y@m")
		b.equal(c.request.Batches[0].PartitionCount, int32(6))
		c.answer(stored(7), stored(0))
		b.equal([]int64{must(first.Wait(ctx)).Offset, must(second.Wait(ctx)).Offset}, []int64{7, 8})
	})

	scenario(t, "splits a batch that a lowered limit has made too large", func(b *broker) {
		p := b.producer()
		p.Send(ctx, keyed("a"))
		c := b.expectSend("0:a")
		large := p.Send(ctx, record{Key: []byte("b"), Value: strings.Repeat("x", 200)})
		p.Send(ctx, keyed("c"))
		c.answer(stored(0))
		b.layout.MaxBatchBytes = 100
		b.expectSend("0:bc@s").answer(failed(logcluster.ErrMessageTooLarge))
		b.expectSend("0:c@f").answer(stored(1))
		b.is(errorOf(large.Wait(ctx)), logcluster.ErrMessageTooLarge)
	})

	scenario(t, "gives up on a backlog in one timeout, and fences what it has sent", func(b *broker) {
		p, began := b.producer(), time.Now()
		first := p.Send(ctx, keyed("a"))
		b.expectSend("0:a")
		last := p.Send(ctx, keyed("b"))
		b.equal(b.is(errorOf(first.Wait(ctx)), logcluster.ErrRequestTimedOut).Definite, false)
		b.equal(b.is(errorOf(last.Wait(ctx)), logcluster.ErrRequestTimedOut).Definite, true)
		b.equal(time.Since(began).Round(time.Second), 2*time.Second)
		p.Send(ctx, keyed("c"))
		b.expectSend("0:c+1")
	}, func(c *logcluster.Config) { c.Timeout = 2 * time.Second })

	scenario(t, "counts the batches that it has given up on", func(b *broker) {
		p := b.producer()
		for _, want := range []string{"0:a", "0:a+1", "0:a+2"} {
			p.Send(ctx, keyed("a"))
			b.expectSend(want).end(refuse("TopicAuthorizationFailed", 0))
		}
		p.Send(ctx, keyed("a"))
		b.expectSend("0:a+3").answer(stored(0))
		p.Send(ctx, keyed("a"))
		b.expectSend("0:a@s")
	})

	scenario(t, "encodes timestamps, delays, priorities, times to live and message IDs", func(b *broker) {
		p, now := b.producer(), time.Now().UnixMilli()
		p.Send(ctx, keyed("a"))
		c := b.expectSend("0:a")
		b.equal(c.request.Batches[0].Records.BaseTimestampMs, (*int64)(nil))
		p.Send(ctx, record{Key: []byte("b"), Timestamp: time.UnixMilli(5)})
		p.Send(ctx, keyed("c"))
		once := p.Send(ctx, record{Key: []byte("d"), MessageID: "m"})
		p.Send(ctx, record{Key: []byte("e"), Delay: time.Second, TTL: time.Second, Priority: 7})
		c.answer(stored(0))
		c = b.expectSend("0:bc@s", "0:e")
		mixed, delayed := c.request.Batches[0].Records, c.request.Batches[1]
		records := logcluster.DecodeRecords(mixed)
		b.equal([]int64{*records[0].TimestampMs, *records[1].TimestampMs, mixed.MaxTimestampMs}, []int64{5, now, now})
		b.equal(delayed.DeliverAtMs, []int64{now + 1_000})
		b.equal(headersOf(logcluster.DecodeRecords(delayed.Records)[0].Headers),
			fmt.Sprintf("logcluster.expires_at_ms=%d logcluster.priority=7", now+2_000))
		c.answer(stored(1), stored(-1))
		c, duplicate := b.expectSend("0:d@s"), stored(0)
		b.equal(c.request.Batches[0].HasMessageIds, true)
		duplicate.Stored = []*pb.StoredRecord{{Offset: 9, IsDuplicate: true}}
		c.answer(duplicate)
		b.equal([]any{must(once.Wait(ctx)).Offset, once.Duplicate()}, []any{int64(9), true})
	})

	scenario(t, "allocates little", func(b *broker) {
		p, r := b.producer(), record{Key: []byte("a"), Value: "value"}
		p.Send(ctx, r)
		b.expectSend("0:a")
		if n := testing.AllocsPerRun(1_000, func() { p.Send(ctx, r) }); n > 2 {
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

	scenario(t, "names the version that it needs of an older broker", func(b *broker) {
		opened := start(func() error { return errorOf(logcluster.NewProducer(ctx, b.client, "t", text)) })
		b.layout = nil
		b.answerOpen()
		b.is(<-opened, logcluster.ErrUnsupportedVersion)
	})
}

func headersOf(headers []*pb.Header) string {
	var pairs []string
	for _, h := range headers {
		pairs = append(pairs, h.Key+"="+string(h.Value))
	}
	return strings.Join(pairs, " ")
}
