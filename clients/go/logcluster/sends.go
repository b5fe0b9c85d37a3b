package logcluster

import (
	"cmp"
	"context"
)

// jobSends tracks the sends that use a handler's context, in which it is stored under sendsKey.
type jobSends struct {
	monitor
	pending  int
	unseen   map[*Result]error // failures that Wait has not returned to the running handler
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

// failure returns an unseen failure, preferably one with an unknown outcome.
func (s *jobSends) failure() (err error) {
	s.change(func() {
		for _, err = range s.unseen {
			if e, ok := err.(*Error); ok && !e.Definite {
				return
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
	return cmp.Or(err, s.failure())
}
