package logcluster_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"logcluster.example/clients/go/logcluster"
)

const diskFull = logcluster.ErrorName("DiskFull")

func TestAcknowledgementsWaitForOutputs(t *testing.T) {
	scenario(t, "a loop goes on while only the acknowledgement waits", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0", "1", "2")
		must(s.Next(ctx, 1))
		must(s.Next(ctx, 1))
		p.Send(ctx, keyed("a"))
		must(s.Next(ctx, 1))
		s.Ack()
		b.equal(f.settled(), int64(0))
		b.expectSend("0:a").answer(stored(0))
		b.equal(f.settled(), int64(2))
	})

	scenario(t, "an earlier send holds nothing back", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0")
		p.Send(ctx, keyed("a"))
		p.Send(ctx, invalidRecord)
		must(s.Next(ctx, 1))
		s.Ack()
		b.equal(f.settled(), int64(0))
	})

	scenario(t, "a late failure ends a waiting read, and its message comes again", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0", "1", "2")
		must(s.Next(ctx, 1))
		must(s.Next(ctx, 1))
		p.Send(ctx, keyed("a"))
		must(s.Next(ctx, 1))
		next := start(func() error { return errorOf(s.Next(ctx, 1)) })
		b.expectSend("0:a").answer(failed(diskFull))
		b.is(<-next, diskFull)
		b.equal(f.settled(), int64(0))
		b.askNext(s)
		b.accept(0, "1", "2")
		b.equal(must(s.Next(ctx, 1))[0].Value, 1)
	})

	scenario(t, "a wait takes a failure, also one that is already running, and a flush does not", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0", "1", "2")
		must(s.Next(ctx, 1))
		go p.Send(ctx, keyed("a")).Wait(ctx)
		must(s.Next(ctx, 1))
		b.expectSend("0:a").answer(failed(diskFull))
		b.is(p.Flush(ctx), diskFull)
		p.Send(ctx, invalidRecord)
		b.is(p.Flush(ctx), logcluster.ErrInvalidRecord)
		b.is(errorOf(s.Next(ctx, 1)), logcluster.ErrInvalidRecord)
		b.equal(f.settled(), int64(0))
	})

	scenario(t, "more failures than are remembered still stop an acknowledgement", func(b *broker) {
		p := b.producer()
		s, _ := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		p.Send(ctx, invalidRecord)
		for range 100_000 {
			p.Send(ctx, invalidRecord).Wait(ctx)
		}
		b.is(errorOf(s.Next(ctx, 1)), logcluster.ErrInvalidRecord)
	})

	scenario(t, "Close waits for the outputs, and returns their failure", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0")
		must(s.Next(ctx, 1))
		p.Send(ctx, keyed("a"))
		s.Ack()
		closed := start(s.Close)
		b.equal(f.left.Load(), false)
		b.expectSend("0:a").answer(failed(diskFull))
		f.end(nil)
		b.is(<-closed, diskFull)
		b.equal(f.acknowledged.Load(), int64(-1))
	})

	scenario(t, "a transaction does not commit past an earlier message's output", func(b *broker) {
		p := b.producer()
		s, _ := b.subscribe("0", "1")
		must(s.Next(ctx, 1))
		p.Send(ctx, keyed("a"))
		must(s.Next(ctx, 1))
		done := start(func() error { return errorOf(s.Transact(ctx)) })
		b.expectSend("0:a").answer(failed(diskFull))
		b.is(<-done, diskFull)
		b.equal(must(s.Transact(ctx)), false)
		b.expectNone("Transact", time.Second)
	})

	scenario(t, "a job is retried for its own failure, and released for another's", func(b *broker) {
		p, jobs := b.producer(), b.work(4).jobs
		p.Send(jobs[0].ctx, invalidRecord)
		b.is(errorOf(p.Send(jobs[1].ctx, invalidRecord).Wait(ctx)), logcluster.ErrInvalidRecord)
		b.is(b.producer().Flush(jobs[0].ctx), nil)
		b.is(p.Flush(jobs[2].ctx), nil)
		b.is(jobs[0].Ack(ctx), logcluster.ErrInvalidRecord)
		jobs[0].finish(nil)
		b.settle("0 RETRY 0", done)
		jobs[1].finish(nil)
		b.settle("1 RELEASE 0", done)
		acknowledged := start(func() error { return jobs[2].Ack(ctx) })
		b.settle("2 RELEASE 0", done)
		b.is(<-acknowledged, logcluster.ErrLeaseExpired)
		jobs[2].finish(errFailed)
		transacted := start(func() error {
			committed, err := jobs[3].Transact(ctx)
			b.equal(committed, false)
			return err
		})
		b.settle("3 RELEASE 0", done)
		b.is(<-transacted, nil)
		jobs[3].finish(nil)
		b.expectNone("Settle", time.Millisecond)
	})

	scenario(t, "a job waits for another handler's send, whose taken failure harms nobody", func(b *broker) {
		p, jobs := b.producer(), b.work(2).jobs
		go p.Send(jobs[0].ctx, keyed("a")).Wait(ctx)
		jobs[1].finish(nil)
		b.expectNone("Settle", time.Millisecond)
		b.expectSend("0:a").answer(failed(diskFull))
		b.settle("1 ACKNOWLEDGE 0", done)
	})

	scenario(t, "a wait that outlasts the handler takes nothing", func(b *broker) {
		p, j := b.producer(), b.work(1).jobs[0]
		go p.Send(j.ctx, keyed("a")).Wait(ctx)
		j.finish(nil)
		b.expectNone("Settle", time.Millisecond)
		b.expectSend("0:a").answer(failed(diskFull))
		b.settle("0 RETRY 0", done)
	})

	scenario(t, "a job's own failure takes precedence, also if it comes later", func(b *broker) {
		p, jobs := b.producer(), b.work(2).jobs
		p.Send(jobs[0].ctx, keyed("a"))
		p.Send(jobs[1].ctx, invalidRecord)
		jobs[0].finish(nil)
		b.expectSend("0:a").answer(failed(diskFull))
		b.settle("0 RETRY 0", done)
	})

	scenario(t, "a job waits for its send through another client", func(b *broker) {
		j := b.work(1).jobs[0]
		b.client = must(logcluster.Connect(ctx, b.config))
		defer b.client.Shutdown(cancelled())
		b.producer().Send(j.ctx, invalidRecord)
		j.finish(nil)
		b.settle("0 RETRY 0", done)
	})

	scenario(t, "Process repeats a message for another handler's failure, ahead of its key", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("a:0", "b:1", "c:2", "a:3", "a:4")
		r := b.process(s, logcluster.ProcessConfig[int]{Concurrency: 2})
		p.Send(r.handler(1).ctx, keyed("a"))
		r.finish(0, nil)
		b.running(r, 1, 2)
		b.expectSend("0:a").answer(failed(diskFull))
		b.equal(f.settled(), int64(-1))
		r.finish(2, nil)
		b.running(r, 0, 1)
		r.finish(0, nil)
		b.equal(f.settled(), int64(0))
		b.running(r, 1, 3)
	})

	scenario(t, "a stopping Process leaves such a message unacknowledged", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0", "1")
		r := b.process(s, logcluster.ProcessConfig[int]{Concurrency: 2})
		result := p.Send(r.handler(1).ctx, invalidRecord)
		r.stop()
		synctest.Wait()
		r.finish(0, nil)
		b.running(r, 1)
		b.is(errorOf(result.Wait(ctx)), logcluster.ErrInvalidRecord)
		r.finish(1, nil)
		b.is(<-r.result, nil)
		b.equal(f.settled(), int64(-1))
	})

	scenario(t, "a send with the context of a finished handler counts for the running ones", func(b *broker) {
		p, jobs := b.producer(), b.work(2).jobs
		jobs[0].finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
		p.Send(context.WithoutCancel(jobs[0].ctx), invalidRecord)
		b.is(p.Flush(jobs[1].ctx), logcluster.ErrInvalidRecord)
		jobs[1].finish(nil)
		b.settle("1 RETRY 0", done)
		b.is(p.Flush(ctx), logcluster.ErrInvalidRecord)
	})

	scenario(t, "a handler's Flush takes its own failure once", func(b *broker) {
		p, j := b.producer(), b.work(1).jobs[0]
		p.Send(j.ctx, invalidRecord)
		b.is(p.Flush(ctx), logcluster.ErrInvalidRecord)
		b.is(p.Flush(j.ctx), logcluster.ErrInvalidRecord)
		p.Send(j.ctx, invalidRecord)
		b.is(p.Flush(j.ctx), logcluster.ErrInvalidRecord)
		b.is(p.Flush(j.ctx), nil)
		j.finish(nil)
		b.settle("0 ACKNOWLEDGE 0", done)
		b.is(p.Close(), nil)
	})

	scenario(t, "a failed send of a handler ends Process", func(b *broker) {
		p := b.producer()
		s, f := b.subscribe("0", "1")
		r := b.process(s, logcluster.ProcessConfig[int]{Concurrency: 2})
		p.Send(r.handler(1).ctx, invalidRecord)
		r.finish(1, nil)
		r.finish(0, nil)
		b.is(<-r.result, logcluster.ErrInvalidRecord)
		b.equal(f.settled(), int64(-1))
	})
}
