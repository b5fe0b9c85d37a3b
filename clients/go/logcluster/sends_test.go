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

	scenario(t, "a job is retried only for its own failure, unless it has taken it", func(b *broker) {
		p, jobs := b.producer(), b.work(4).jobs
		p.Send(jobs[0].ctx, invalidRecord)
		b.is(errorOf(p.Send(jobs[1].ctx, invalidRecord).Wait(ctx)), logcluster.ErrInvalidRecord)
		b.is(b.producer().Flush(jobs[0].ctx), nil)
		b.is(p.Flush(jobs[2].ctx), nil)
		b.is(jobs[0].Ack(ctx), logcluster.ErrInvalidRecord)
		jobs[0].finish(nil)
		b.settle("0 RETRY 0", done)
		jobs[1].finish(nil)
		b.settle("1 ACKNOWLEDGE 0", done)
		for _, j := range jobs[2:] {
			p.Send(j.ctx, keyed("a"))
			j.finish(nil)
		}
		b.expectNone("Settle", time.Millisecond)
		b.expectSend("0:a").answer(stored(0))
		b.settle("2 ACKNOWLEDGE 0", done)
		b.expectSend("0:a@s").answer(failed(diskFull))
		b.settle("3 RETRY 0", done)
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
		synctest.Wait()
		b.is(<-r.result, logcluster.ErrInvalidRecord)
		b.equal(f.settled(), int64(0))
	})
}
