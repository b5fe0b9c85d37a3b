package logcluster

import (
	"cmp"
	"context"
	"errors"
)

// jobSends tracks the sends that use a handler's context, in which it is stored under sendsKey.
type jobSends struct {
	monitor
	pending  int
	unseen   map[*Result]error // failures that the running handler has not received
	returned bool
}

type sendsKey struct{}

func sendsOf(ctx context.Context) *jobSends {
	s, _ := ctx.Value(sendsKey{}).(*jobSends)
	return s
}

// change does nothing outside a job.
func (s *jobSends) change(f func()) {
	if s != nil {
		s.update(f)
	}
}

func (s *jobSends) complete(r *Result) {
	s.change(func() {
		if s.pending--; r.err != nil && s.unseen != nil {
			s.unseen[r] = r.err
		}
	})
}

// report returns an unseen failure of a producer (nil for any), or else err. An unknown outcome takes
// precedence. A running handler has then seen all of that producer's failures.
func (s *jobSends) report(producer *monitor, err error) error {
	s.change(func() {
		for r, failure := range s.unseen {
			if producer != nil && r.mu != producer {
				continue
			}
			if e, ok := errors.AsType[*Error](err); !ok || e.Definite {
				err = failure
			}
			if !s.returned {
				delete(s.unseen, r)
			}
		}
	})
	return err
}

// finish waits for the sends of a handler that has returned, unless it has failed with err.
func (s *jobSends) finish(ctx context.Context, err error) error {
	defer s.update(func() { s.unseen = nil }) // a detached context can outlive the job
	s.update(func() {
		if s.returned = true; err == nil {
			err = s.await(ctx, func() bool { return s.pending == 0 })
		}
	})
	return cmp.Or(err, s.report(nil, nil))
}
