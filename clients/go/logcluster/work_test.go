package logcluster_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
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
	w := b.startWork(logcluster.WorkConfig{Concurrency: concurrency}, concurrency)
	b.expect("Receive", &pb.ReceiveRequest{}).reply(leases(concurrency))
	return w
}

func (b *broker) expectReceive(count int32) *call {
	b.Helper()
	var request pb.ReceiveRequest
	c := b.expect("Receive", &request)
	b.equal([]any{request.MaxRecords, request.Worker.GetId() != ""}, []any{count, true})
	return c
}

func (b *broker) startWork(config logcluster.WorkConfig, jobs int) *worker {
	ctx, stop := context.WithCancel(ctx)
	w := &worker{jobs: make([]heldJob, jobs), stop: stop}
	config.Topic, config.Group = "t", "g"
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
	return w
}

func leases(n int) *pb.ReceiveResponse { return leasesFrom(0, n, false) }

func leasesFrom(first int64, n int, mayPrefetch bool) *pb.ReceiveResponse {
	response := &pb.ReceiveResponse{LeaseMs: 3_000, MayPrefetch: mayPrefetch}
	for i := first; i < first+int64(n); i++ {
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

func (c *call) confirm(count int) {
	c.reply(&pb.SettleResponse{Outcomes: slices.Repeat([]pb.ReceiptOutcome{done}, count)})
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

	scenario(t, "sends the stack of a panic", func(b *broker) {
		b.work(1).jobs[0].rest <- func() error { panic("boom") }
		var request pb.SettleRequest
		b.expect("Settle", &request)
		b.equal([]any{request.Actions[0].Reason, strings.Contains(request.Actions[0].Traceback, "work_test.go")}, []any{"panic: boom", true})
	})

	scenario(t, "lets outcomes share two calls, and starts a suspicious job only after them", func(b *broker) {
		w := b.startWork(logcluster.WorkConfig{Concurrency: 4}, 5)
		b.expectReceive(4).reply(leases(4))
		for _, j := range w.jobs[:4] {
			j.finish(nil)
		}
		b.expectReceive(1).reply(leasesFrom(4, 1, false))
		first, second := b.expectSettle("0 ACKNOWLEDGE 0"), b.expectSettle("1 ACKNOWLEDGE 0")
		b.expectNone("Settle", time.Millisecond)
		first.confirm(1)
		second.confirm(1)
		c := b.expectSettle("2 ACKNOWLEDGE 0", "3 ACKNOWLEDGE 0")
		b.equal(w.jobs[4].Job == nil, true)
		c.confirm(2)
		b.equal(w.jobs[4].Job == nil, false)
	})

	// prefetching returns a worker that runs job 1, and has asked for one more.
	prefetching := func(b *broker) *worker {
		w := b.startWork(logcluster.WorkConfig{}, 3)
		b.expectReceive(1).reply(leasesFrom(0, 1, true))
		w.jobs[0].finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
		b.expectReceive(2).reply(leasesFrom(1, 1, true))
		return w
	}

	scenario(t, "prefetches quick jobs, and releases those that have waited", func(b *broker) {
		w := prefetching(b)
		b.expectReceive(1).reply(leasesFrom(2, 1, true))
		go w.jobs[1].Extend(ctx, time.Hour)
		b.settle("1 EXTEND 3600000", done)
		b.expectNone("Settle", 900*time.Millisecond)
		b.settle("2 RELEASE 0", done)
		b.expectNone("Receive", time.Minute)
	})

	scenario(t, "releases at once a job that must not wait", func(b *broker) {
		prefetching(b)
		b.expectReceive(1).reply(leasesFrom(2, 1, false))
		b.settle("2 RELEASE 0", done)
		b.expectNone("Receive", time.Second)
	})

	scenario(t, "releases the jobs of a call that was in flight at a stop", func(b *broker) {
		w := prefetching(b)
		c := b.expectReceive(1)
		w.stop()
		w.jobs[1].finish(nil)
		b.settle("1 ACKNOWLEDGE 0", done)
		c.reply(leasesFrom(2, 1, true))
		b.settle("2 RELEASE 0", done)
		b.is(<-w.result, nil)
	})

	scenario(t, "does not prefetch slow jobs", func(b *broker) {
		w := b.startWork(logcluster.WorkConfig{}, 1)
		b.expectReceive(1).reply(leasesFrom(0, 1, true))
		time.Sleep(300 * time.Millisecond)
		w.jobs[0].finish(nil)
		b.expectReceive(1)
	})

	for _, limits := range [][2]time.Duration{{500, 0}, {0, 500}, {500, 900}, {900, 500}} {
		scenario(t, fmt.Sprint("frees the slot of a hung handler, with the limits ", limits), func(b *broker) {
			w, response, began := b.startWork(logcluster.WorkConfig{TimeLimit: limits[0] * time.Millisecond}, 1), leases(1), time.Now()
			response.TimeLimitMs = int64(limits[1])
			b.expectReceive(1).reply(response)
			w.jobs[0].rest <- func() error { time.Sleep(time.Minute); return nil }
			var request pb.SettleRequest
			b.expect("Settle", &request).confirm(1)
			b.equal(time.Since(began), 500*time.Millisecond)
			b.equal(strings.HasPrefix(request.Actions[0].Reason, "TimeLimitExceeded: "), true)
			b.is(context.Cause(w.jobs[0].ctx), logcluster.ErrTimeLimitExceeded)
			b.is(w.jobs[0].Ack(ctx), logcluster.ErrInvalidRequest)
			b.expectReceive(1)
			b.expectNone("Settle", 2*time.Minute)
		})
	}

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
		<-receive.Context().Done()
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
