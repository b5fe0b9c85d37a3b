package logcluster

import (
	"context"
	"sync"
)

// A signal wakes one goroutine. Signals that arrive while it is busy are combined into one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// A monitor is a mutex with a condition variable whose waits can be cancelled.
type monitor struct {
	sync.Mutex
	changed chan struct{} // nil while nobody waits
}

// await releases the lock until ready returns true or ctx ends. The caller holds the lock.
func (m *monitor) await(ctx context.Context, ready func() bool) error {
	for !ready() {
		if err := ctx.Err(); err != nil {
			return err
		}
		if m.changed == nil {
			m.changed = make(chan struct{})
		}
		changed := m.changed
		m.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		m.Lock()
	}
	return nil
}

// until is await without cancellation.
func (m *monitor) until(ready func() bool) { _ = m.await(context.Background(), ready) }

// broadcast makes all waiters check their conditions. The caller holds the lock.
func (m *monitor) broadcast() {
	if m.changed != nil {
		close(m.changed)
		m.changed = nil
	}
}

// update runs change with the lock held, and broadcasts.
func (m *monitor) update(change func()) {
	m.Lock()
	defer m.Unlock()
	change()
	m.broadcast()
}
