package logcluster_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

const done = pb.ReceiptOutcome_RECEIPT_OUTCOME_DONE

// A heldJob's handler waits for the function whose result it returns.
type heldJob struct {
	*logcluster.Job[string]
	ctx  context.Context
	rest chan func() error
}

func (j heldJob) finish(err error) {
	j.rest <- func() error { return err }
	synctest.Wait()
}

type worker struct {
	jobs   []heldJob
	stop   func()
	result <-chan error
}

// work starts a worker, and occupies all of its handlers.
func (b *broker) work(concurrency int) *worker {
	ctx, stop := context.WithCancel(ctx)
	w := &worker{jobs: make([]heldJob, concurrency), stop: stop}
	config := logcluster.WorkConfig{Topic: "t", Group: "g", Concurrency: concurrency}
	w.result = start(func() error {
		return logcluster.Work(ctx, b.client, text, config, func(ctx context.Context, job *logcluster.Job[string]) error {
			rest := make(chan func() error)
			w.jobs[job.Offset] = heldJob{job, ctx, rest}
			select {
			case f := <-rest:
				return f()
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	})
	b.expect("Receive", &pb.ReceiveRequest{}).reply(leases(concurrency))
	return w
}

func leases(n int) *pb.ReceiveResponse {
	response := &pb.ReceiveResponse{LeaseMs: 3_000}
	for i := range int64(n) {
		response.Leases = append(response.Leases, &pb.RecordLease{Receipt: fmt.Sprint(i), Record: &pb.Record{Offset: i}})
	}
	return response
}

// expectSettle checks the receipt, action and delay of each action in the next call.
func (b *broker) expectSettle(want ...string) *call {
	b.Helper()
	var request pb.SettleRequest
	c := b.expect("Settle", &request)
	var got []string
	for _, a := range request.Actions {
		got = append(got, fmt.Sprintf("%s %s %d", a.Receipt, strings.TrimPrefix(a.Action.String(), "SETTLE_ACTION_"), a.GetDelayMs()))
	}
	b.equal(got, want)
	return c
}

func (b *broker) settle(want string, outcome pb.ReceiptOutcome) {
	b.Helper()
	b.expectSettle(want).reply(&pb.SettleResponse{Outcomes: []pb.ReceiptOutcome{outcome}})
}

func TestWork(t *testing.T) {
	for name, failure := range map[string]func() error{
		"an error with any text": func() error { return errors.New(strings.Repeat("é\xff", 2<<20)) },
		"a panic":                func() error { panic("boom") },
		"Goexit":                 func() error { runtime.Goexit(); return nil },
	} {
		scenario(t, "retries after "+name, func(b *broker) {
			b.work(2).jobs[0].rest <- failure
			b.settle("0 RETRY 0", done)
			var request pb.ReceiveRequest
			b.expect("Receive", &request)
			b.equal(request.MaxRecords, int32(1))
		})
	}

	scenario(t, "keeps the first stored outcome, and does not acknowledge after a refused one", func(b *broker) {
		jobs := b.work(2).jobs
		go jobs[0].Reject(ctx, "bad")
		b.settle("0 REJECT 0", done)
		b.is(jobs[0].Ack(ctx), logcluster.ErrInvalidRequest)
		jobs[0].finish(nil)
		retried := start(func() error { return jobs[1].Retry(ctx, time.Second) })
		b.expectSettle("1 RETRY 1000").end(refuse(logcluster.ErrInvalidRequest, 0))
		b.is(<-retried, logcluster.ErrInvalidRequest)
		jobs[1].finish(nil)
		b.settle("1 RETRY 0", done)
		b.expectNone("Settle", time.Minute)
	})

	scenario(t, "acknowledges only if each send is stored or its failure was seen", func(b *broker) {
		p, jobs := b.producer(), b.work(4).jobs
		p.Send(jobs[0].ctx, invalidRecord)
		b.is(errorOf(p.Send(jobs[1].ctx, invalidRecord).Wait(ctx)), logcluster.ErrInvalidRecord)
		b.is(b.producer().Flush(jobs[0].ctx), nil)
		jobs[0].finish(nil)
		b.settle("0 RETRY 0", done)
		jobs[1].finish(nil)
		b.settle("1 ACKNOWLEDGE 0", done)
		for _, j := range jobs[2:] {
			go p.Send(j.ctx, keyed("a")).Wait(ctx)
			j.finish(nil)
		}
		b.expectNone("Settle", time.Millisecond)
		b.expectSend("first", false, "a").reply(stored(0))
		b.settle("2 ACKNOWLEDGE 0", done)
		b.expectSend("next", false, "a").end(refuse("DiskFull", 0))
		b.settle("3 RETRY 0", done)
	})

	scenario(t, "reports a handler's failure to its Flush once", func(b *broker) {
		p, j := b.producer(), b.work(1).jobs[0]
		p.Send(j.ctx, invalidRecord)
		b.is(p.Flush(ctx), logcluster.ErrInvalidRecord)
		b.is(p.Flush(j.ctx), logcluster.ErrInvalidRecord)
		p.Send(j.ctx, invalidRecord)
		b.is(p.Flush(j.ctx), logcluster.ErrInvalidRecord)
		b.is(p.Flush(j.ctx), nil)
		j.finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
	})

	scenario(t, "stops extending a settled job whose handler still runs", func(b *broker) {
		j := b.work(1).jobs[0]
		go j.Retry(ctx, time.Minute)
		b.settle("0 RETRY 60000", done)
		b.expectNone("Settle", time.Minute)
		b.is(j.ctx.Err(), nil)
	})

	scenario(t, "does not shorten an explicit extension", func(b *broker) {
		j := b.work(1).jobs[0]
		go j.Extend(ctx, time.Minute)
		time.Sleep(2 * time.Second)
		b.settle("0 EXTEND 60000", done)
		b.expectNone("Settle", 55*time.Second)
		b.is(j.ctx.Err(), nil)
		b.settle("0 EXTEND 3000", pb.ReceiptOutcome_RECEIPT_OUTCOME_EXPIRED)
		b.is(context.Cause(j.ctx), logcluster.ErrLeaseExpired)
	})

	scenario(t, "cancels a handler whose lease cannot be extended", func(b *broker) {
		j, began := b.work(1).jobs[0], time.Now()
		<-j.ctx.Done()
		b.equal(time.Since(began), 3*time.Second)
	})

	scenario(t, "finishes running jobs at a stop, and reports an unsettled one", func(b *broker) {
		w := b.work(2)
		w.jobs[0].finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
		receive := b.expect("Receive", &pb.ReceiveRequest{})
		w.stop()
		synctest.Wait()
		b.is(receive.Context().Err(), context.Canceled)
		b.settle("1 EXTEND 3000", done)
		w.jobs[1].finish(nil)
		b.expectSettle("1 ACKNOWLEDGE 0")
		b.is(<-w.result, logcluster.ErrRequestTimedOut)
	})

	scenario(t, "does not acknowledge a job that is abandoned with its lease", func(b *broker) {
		j := b.work(1).jobs[0]
		j.rest <- func() error { <-j.ctx.Done(); return nil }
		b.settle("0 EXTEND 3000", pb.ReceiptOutcome_RECEIPT_OUTCOME_EXPIRED)
		b.settle("0 RETRY 0", done)
	})
}
