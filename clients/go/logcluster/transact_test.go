package logcluster_test

import (
	"context"
	"math"
	"testing"
	"time"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	committed = pb.TransactOutcome_TRANSACT_OUTCOME_COMMITTED
	repeat    = pb.TransactOutcome_TRANSACT_OUTCOME_REPEAT
	inputLost = pb.TransactOutcome_TRANSACT_OUTCOME_INPUT_LOST
)

func transact(method func(context.Context, ...logcluster.Output) (bool, error)) <-chan bool {
	return start(func() bool { return must(method(ctx)) })
}

func (b *broker) expectTransact(token string, isRetry bool) *call {
	b.Helper()
	var request pb.TransactRequest
	c := b.expect("Transact", &request)
	b.equal([]any{string(request.Token), request.IsRetry}, []any{token, isRetry})
	return c
}

func (c *call) decide(outcome pb.TransactOutcome, token string) {
	c.reply(&pb.TransactResponse{Outcome: outcome, Token: []byte(token)})
}

func TestTransact(t *testing.T) {
	scenario(t, "follows tokens, and drops an abandoned one", func(b *broker) {
		write := func() error { return b.client.Transact(ctx) }
		done := start(write)
		b.expectTransact("", false).decide(repeat, "a")
		b.expectTransact("a", false).end(errBroken)
		b.expectTransact("a", true).decide(repeat, "b")
		b.expectTransact("b", false).decide(committed, "c")
		b.is(<-done, nil)
		failed := start(write)
		b.expectTransact("c", false)
		b.equal(b.is(<-failed, logcluster.ErrRequestTimedOut).Definite, false)
		start(write)
		b.expectTransact("", false).decide(committed, "d")
	})

	scenario(t, "never commits past a failed input", func(b *broker) {
		s, _ := b.subscribe("0", "1", "2")
		must(s.Next(ctx, 1))
		transact(s.Transact)
		b.is(errorOf(s.Transact(ctx)), logcluster.ErrInvalidRequest)
		b.expectTransact("", false).decide(committed, "")
		b.is(errorOf(s.Transact(ctx)), logcluster.ErrInvalidRequest)
		must(s.Next(ctx, 1))
		invalid := logcluster.To("t", logcluster.JSON[float64](), logcluster.Record[float64]{Value: math.NaN()})
		b.is(errorOf(s.Transact(ctx, invalid)), logcluster.ErrInvalidRecord)
		b.askNext(s)
		s.Ack() // too late
		b.accept(0, "1", "2").end(errBroken)
		b.accept(0)
	})

	scenario(t, "names the ends of each partition's input, and holds back Close", func(b *broker) {
		s, f := b.subscribe("0", "1", "2")
		f.pushRecords(1, &pb.Record{Offset: 7}, &pb.Record{Offset: 8}, &pb.Record{Offset: 9})
		must(s.Next(ctx, 10))
		transact(s.Transact)
		start(s.Close)
		time.Sleep(time.Second)
		b.equal(f.left.Load(), false)
		var request pb.TransactRequest
		b.expect("Transact", &request).decide(committed, "")
		var offsets []int64
		for _, ack := range request.Acknowledgements {
			offsets = append(offsets, ack.Offset)
		}
		b.equal([]any{offsets, f.left.Load()}, []any{[]int64{0, 2, 7, 9}, true})
	})

	scenario(t, "uses the cursor of the newest delivery, and leaves out acknowledged messages", func(b *broker) {
		s, f := b.subscribe("0", "1")
		must(s.Next(ctx, 2))[0].Ack()
		f.end(errBroken)
		f = b.accept(0, "1", "2")
		transact(s.Transact)
		var request pb.TransactRequest
		b.expect("Transact", &request).decide(committed, "")
		b.equal([]any{len(request.Acknowledgements), request.Acknowledgements[0].Cursor}, []any{1, f.cursor})
		b.equal(must(s.Next(ctx, 2))[0].Value, 2)
	})

	scenario(t, "reports how long a lost batch took", func(b *broker) {
		s, f := b.subscribe("0")
		must(s.Next(ctx, 1))
		f.keepAlive(20 * time.Second)
		transact(s.Transact)
		b.expectTransact("", false).decide(inputLost, "")
		b.askNext(s)
		b.equal(b.accept(-1).slowest().Round(time.Second), 20*time.Second)
	})

	scenario(t, "holds back Next while it runs", func(b *broker) {
		s, _ := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		transact(s.Transact)
		next := start(func() int { return must(s.Next(ctx, 1))[0].Value })
		b.expectTransact("", false).decide(inputLost, "")
		b.accept(-1, "0", "1")
		b.equal(<-next, 0)
	})

	scenario(t, "has a job retried if it fails", func(b *broker) {
		j := b.work(1).jobs[0]
		transact(j.Transact)
		b.expectTransact("", false).decide(inputLost, "")
		j.finish(nil)
		b.settle("0 RETRY 0", done)
	})

	scenario(t, "does not mistake its commit for a lost lease", func(b *broker) {
		j := b.work(1).jobs[0]
		transact(j.Transact)
		b.settle("0 EXTEND 3000", pb.ReceiptOutcome_RECEIPT_OUTCOME_FINISHED)
		b.expectTransact("", false).decide(committed, "")
		b.is(j.ctx.Err(), nil)
		j.finish(nil)
		b.expectNone("Settle", time.Minute)
	})
}
