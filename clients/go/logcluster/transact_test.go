package logcluster_test

import (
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

func (b *broker) transact(inputs ...logcluster.Input) <-chan bool {
	return start(func() bool { return must(b.client.Transact(ctx, inputs)) })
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
		done := b.transact()
		b.expectTransact("", false).decide(repeat, "a")
		b.expectTransact("a", false).end(errBroken)
		b.expectTransact("a", true).decide(repeat, "b")
		b.expectTransact("b", false).decide(committed, "c")
		b.equal(<-done, true)
		failed := start(func() error { return errorOf(b.client.Transact(ctx, nil)) })
		b.expectTransact("c", false)
		b.equal(b.is(<-failed, logcluster.ErrRequestTimedOut).Definite, false)
		b.transact()
		b.expectTransact("", false).decide(committed, "d")
	})

	scenario(t, "never commits past a failed input", func(b *broker) {
		s, _ := b.subscribe("0", "1", "2")
		batch := must(s.NextBatch(ctx, 3))
		b.transact(batch[0])
		b.expectTransact("", false).decide(committed, "")
		b.is(errorOf(b.client.Transact(ctx, logcluster.Inputs(batch[0]))), logcluster.ErrInvalidRequest)
		invalid := logcluster.To("t", logcluster.JSON[float64](), logcluster.Record[float64]{Value: math.NaN()})
		b.is(errorOf(b.client.Transact(ctx, logcluster.Inputs(batch[1]), invalid)), logcluster.ErrInvalidRecord)
		b.equal(<-b.transact(batch[2]), false)
		b.askNext(s)
		batch[2].Ack() // too late
		b.accept(0, "1", "2").end(errBroken)
		b.accept(0)
	})

	scenario(t, "does not overtake another one on its partition", func(b *broker) {
		s, _ := b.subscribe("0", "1")
		batch := must(s.NextBatch(ctx, 2))
		b.transact(batch[0])
		b.is(errorOf(b.client.Transact(ctx, logcluster.Inputs(batch[1]))), logcluster.ErrInvalidRequest)
		b.expectTransact("", false).decide(committed, "")
		b.transact(batch[1])
		b.expectTransact("", false).decide(committed, "")
	})

	scenario(t, "holds back Next while it runs", func(b *broker) {
		s, _ := b.subscribe("0", "1")
		b.transact(must(s.Next(ctx)))
		next := start(func() int { return must(s.Next(ctx)).Value })
		b.expectTransact("", false).decide(inputLost, "")
		b.accept(-1, "0", "1")
		b.equal(<-next, 0)
	})

	scenario(t, "has a job retried if it fails", func(b *broker) {
		j := b.work(1).jobs[0]
		b.transact(j.Job)
		b.expectTransact("", false).decide(inputLost, "")
		j.finish(nil)
		b.settle("0 RETRY 0", done)
	})

	scenario(t, "does not mistake its commit for a lost lease", func(b *broker) {
		j := b.work(1).jobs[0]
		b.transact(j.Job)
		b.settle("0 EXTEND 3000", pb.ReceiptOutcome_RECEIPT_OUTCOME_FINISHED)
		b.expectTransact("", false).decide(committed, "")
		b.is(j.ctx.Err(), nil)
		j.finish(nil)
		b.expectNone("Settle", time.Minute)
	})
}
