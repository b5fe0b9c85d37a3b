package logcluster

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// maxFailures bounds the failed sends that a log remembers singly, and that can still be taken.
const maxFailures = 100_000

// A Result is the future outcome of [Producer.Send].
type Result struct {
	// Guarded by the log's lock. A result is linked while it can hold back an acknowledgement. After
	// that, previous still leads to the earlier ones that can.
	log            *sendLog
	owner          *owner // nil if the send had no running handler's context
	number         uint64
	previous, next *Result
	ready          chan struct{} // nil until somebody waits
	waiters        int32
	done, linked   bool

	// Written by the producer until the result is done.
	pinned, timed bool // the application has chosen the partition, and the timestamp
	duplicate     bool
	order         uint64 // among the producer's records
	position      Position
	failure       *sendFailure
}

type sendFailure struct {
	err     error
	sender  *sender
	flushes uint64 // how often the sender had been flushed before
}

// Wait returns the record's position once all in-sync replicas have it. If ctx ends first, the
// record is still sent, and Wait can be called again.
//
// A failure that Wait returns is the caller's to handle, and no longer stops an acknowledgement,
// unless the handler that sent the record has already returned.
func (r *Result) Wait(ctx context.Context) (Position, error) {
	r.log.Lock()
	defer r.log.Unlock()
	if !r.done {
		ready := r.channel()
		r.waiters++
		r.log.Unlock()
		select {
		case <-ready:
		case <-ctx.Done():
		}
		r.log.Lock()
		if r.waiters--; !r.done {
			return Position{}, ctx.Err()
		}
	}
	if r.failure == nil {
		return r.position, nil
	} else if r.canBeTaken() {
		r.log.unlink(r)
	}
	return Position{}, r.failure.err
}

// canBeTaken is false once the handler has reported its success without knowing the outcome.
func (r *Result) canBeTaken() bool { return r.owner == nil || !r.owner.returned.Load() }

// Duplicate reports, after Wait, that the record's MessageID had been stored before. The position is
// then that of the original.
func (r *Result) Duplicate() bool {
	r.log.Lock()
	defer r.log.Unlock()
	return r.done && r.duplicate
}

// channel requires the log's lock.
func (r *Result) channel() chan struct{} {
	if r.ready == nil {
		if r.ready = make(chan struct{}); r.done {
			close(r.ready)
		}
	}
	return r.ready
}

// ended returns a channel that is closed when the outcome is known. It does not take a failure.
func (r *Result) ended() <-chan struct{} {
	r.log.Lock()
	defer r.log.Unlock()
	return r.channel()
}

// A sendLog lists the sends that are pending, or have failed without the application taking the
// failure. Each client has one.
type sendLog struct {
	sync.Mutex
	count     atomic.Uint64
	last      *Result
	failures  []*Result
	forgotten *Result // the latest send among the failures that were dropped without being taken
}

func (l *sendLog) add(r *Result) {
	l.Lock()
	defer l.Unlock()
	r.log, r.number, r.previous, r.linked = l, l.count.Add(1), l.last, true
	if l.last != nil {
		l.last.next = r
	}
	l.last = r
}

// unlink requires the lock.
func (l *sendLog) unlink(r *Result) {
	if !r.linked {
		return
	}
	if r.previous != nil {
		r.previous.next = r.next
	}
	if r.next != nil {
		r.next.previous = r.previous
	} else {
		l.last = r.previous
	}
	r.linked, r.next = false, nil
}

// publish makes the outcomes of sends visible.
func publish(results ...*Result) {
	for len(results) > 0 {
		l := results[0].log
		l.Lock()
		for ; len(results) > 0 && results[0].log == l; results = results[1:] {
			l.finish(results[0])
		}
		l.Unlock()
	}
}

// finish requires the lock.
func (l *sendLog) finish(r *Result) {
	if r.done = true; r.ready != nil {
		close(r.ready)
	}
	if r.failure == nil || r.waiters > 0 && r.canBeTaken() {
		l.unlink(r)
	}
	if r.failure == nil {
		return
	} else if r.owner != nil {
		r.owner.noteFailure(r)
	}
	if l.failures = append(l.failures, r); len(l.failures) > maxFailures {
		oldest := l.failures[0]
		l.failures[0], l.failures = nil, l.failures[1:]
		if oldest.linked && (l.forgotten == nil || l.forgotten.number < oldest.number) {
			l.forgotten = oldest
		}
		l.unlink(oldest)
	}
}

// untaken returns the error of a sender's latest ownerless failure since a span began, or nil.
func (l *sendLog) untaken(since span, s *sender) error {
	l.Lock()
	defer l.Unlock()
	if len(l.failures) == 0 {
		return nil
	}
	for r := l.last; r != nil && r.number > since.after; r = r.previous {
		if r.done && r.owner == nil && r.failure.sender == s {
			return r.failure.err
		}
	}
	return nil
}

// A span is the sends of a log that were made during some time.
type span struct {
	after uint64  // the number of the latest send before that time
	last  *Result // nil if the span holds nothing back
}

func (l *sendLog) begin() span { return span{after: l.count.Load()} }

// end includes the sends so far.
func (l *sendLog) end(s *span) {
	if l.count.Load() == s.after {
		return
	}
	l.Lock()
	defer l.Unlock()
	if s.last = l.last; s.last == nil || s.last.number <= s.after {
		s.last = l.forgotten
	}
}

// check returns a send of the span to wait for, or a failure that nobody has taken, or neither. For a
// handler's input, the failure is errOthersSend if all of them belong to other handlers.
func (s *span) check(own *owner) (pending *Result, err error) {
	if s.last == nil {
		return nil, nil
	}
	l := s.last.log
	l.Lock()
	defer l.Unlock()
	for s.last != nil && !s.last.linked && s.last.number > s.after {
		s.last = s.last.previous
	}
	switch {
	case l.forgotten != nil && l.forgotten.number > s.after:
		s.last = l.forgotten
		return nil, s.last.failure.err // any of the forgotten ones may be the handler's
	case s.last == nil || s.last.number <= s.after:
		s.last = nil
		return nil, nil
	case !s.last.done:
		return s.last, nil
	}
	for r := s.last; r != nil && r.number > s.after; r = r.previous {
		if own != nil && r.owner != nil && r.owner != own {
			continue
		} else if !r.done {
			return r, nil
		}
		return nil, r.failure.err
	}
	return nil, errOthersSend
}

// errOthersSend stops an acknowledgement without counting against its input. The application sees it
// only from [Job.Ack].
var errOthersSend = refusal(ErrLeaseExpired, "the job has been returned to its queue, because another handler's send has failed")

// An owner is one call of a handler. It takes the blame for the sends with its context.
type owner struct {
	log      *sendLog // its client's
	since    span     // of that log, when the handler started
	task     *task    // nil for a job
	returned atomic.Bool

	mu       sync.Mutex // no other lock is taken under it
	failures []*Result  // those that its Flush has not reported
	remote   []span     // from its first to its latest send, for each other client that it has used
}

type ownerKey struct{}

// startHandler returns the context and the outputs of a handler that starts now.
func (c *Client) startHandler(ctx context.Context) (context.Context, outputs) {
	own := &owner{log: &c.sends, since: c.sends.begin()}
	return context.WithValue(ctx, ownerKey{}, own), outputs{own.since, own}
}

// ownerOf returns nil unless the context is that of a running handler.
func ownerOf(ctx context.Context) *owner {
	if own, ok := ctx.Value(ownerKey{}).(*owner); ok && !own.returned.Load() {
		return own
	}
	return nil
}

// noteRemote makes the handler's acknowledgement wait for its send through another client.
func (o *owner) noteRemote(r *Result) {
	o.mu.Lock()
	defer o.mu.Unlock()
	i := slices.IndexFunc(o.remote, func(s span) bool { return s.last.log == r.log })
	if i < 0 {
		i, o.remote = len(o.remote), append(o.remote, span{r.number - 1, r})
	}
	s := &o.remote[i]
	if s.after = min(s.after, r.number-1); s.last.number < r.number {
		s.last = r
	}
}

func (o *owner) remoteSpans() []span {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.remote)
}

func (o *owner) noteFailure(r *Result) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.failures) < maxFailures {
		o.failures = append(o.failures, r)
	}
}

// take returns the handler's failures of one sender, which then stop no acknowledgement.
func (o *owner) take(s *sender) (taken []*sendFailure) {
	l := &s.client.sends
	l.Lock()
	defer l.Unlock()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.failures = slices.DeleteFunc(o.failures, func(r *Result) bool {
		if r.failure.sender == s {
			taken = append(taken, r.failure)
			l.unlink(r)
		}
		return r.failure.sender == s
	})
	return taken
}

// outputs are the sends for which the acknowledgement of one input waits.
type outputs struct {
	sends span
	own   *owner // nil without a handler
}

// check returns a send to wait for, or why the input must not be acknowledged, or neither.
func (o *outputs) check() (*Result, error) {
	pending, err := o.sends.check(o.own)
	if o.own == nil || pending != nil || err != nil && err != errOthersSend {
		return pending, err
	}
	for _, remote := range o.own.remoteSpans() {
		if pending, remoteErr := remote.check(o.own); remoteErr == errOthersSend {
			err = remoteErr
		} else if pending != nil || remoteErr != nil {
			return pending, remoteErr
		}
	}
	return nil, err
}

// wait returns nil when the input may be acknowledged.
func (o outputs) wait(ctx context.Context) error {
	for {
		pending, err := o.check()
		if pending == nil {
			return err
		}
		select {
		case <-pending.ended():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
