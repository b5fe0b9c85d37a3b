package main

import (
	"crypto/rand"
	"sync"
	"syscall"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

const (
	// Records are due once per tick. Waking up for each record would take a core from the servers.
	tick = time.Millisecond
	// How long after the end of a step overdue records are still sent.
	grace = 250 * time.Millisecond
	// A system has kept up if its backlog falls below this at some time in the last quarter of a step.
	backlogMax = 100 * time.Millisecond
	chunk      = 256
)

type writer interface {
	// send starts a write without waiting for its acknowledgement.
	send(value []byte)
	// window is the limit of unacknowledged records.
	window(sizeBytes int) int
}

// A bulkWriter has a faster way to write when no record needs a prompt acknowledgement.
type bulkWriter interface {
	bulk() (send func([]byte), finish func())
}

// A service has concurrent callers, each of which waits for its own record.
type service interface {
	// caller returns a function that writes to a random log and waits for the acknowledgement.
	caller(number int) func(value []byte)
}

type clock interface {
	now() time.Duration
	sleep(time.Duration)
}

type systemClock struct{ origin time.Time }

func (c systemClock) now() time.Duration { return time.Since(c.origin) }

// time.Sleep can be a millisecond late, which would count as latency.
func (systemClock) sleep(duration time.Duration) {
	interval := syscall.NsecToTimespec(int64(duration))
	_ = syscall.Nanosleep(&interval, nil) // the caller sleeps again after an interruption
}

// A step is one measurement. Without a rate or callers, it writes as fast as possible. The lead-in is not measured.
type step struct {
	SizeBytes int     `json:"size_bytes"`
	Rate      int     `json:"rate"`
	Callers   int     `json:"callers"`
	LeadInS   float64 `json:"lead_in_s"`
	Seconds   float64 `json:"seconds"`
}

func (s step) at(share float64) time.Duration {
	return time.Duration((s.LeadInS + share*s.Seconds) * float64(time.Second))
}

func (s step) end() time.Duration { return s.at(1) }

// due is a record's scheduled send time, which does not depend on how the servers respond.
func (s step) due(record int) time.Duration {
	return (time.Duration(record) * time.Second / time.Duration(s.Rate)).Truncate(tick)
}

type result struct {
	Acknowledged int     `json:"acknowledged"`
	PerS         float64 `json:"per_s"`
	Sustained    bool    `json:"sustained"`
	// Pairs of a bucket's upper bound in microseconds and its count.
	Histogram [][2]int64 `json:"histogram"`
}

// A meter paces the records of a step and times their acknowledgements.
type meter struct {
	clock    clock
	progress *sync.Cond

	step      step
	start     time.Duration
	total     int
	measured  int
	caughtUp  bool
	latencies *hdrhistogram.Histogram
}

func newMeter(c clock) *meter {
	return &meter{clock: c, progress: sync.NewCond(&sync.Mutex{})}
}

func (m *meter) elapsed() time.Duration { return m.clock.now() - m.start }

func (m *meter) acknowledged(records int) {
	m.progress.L.Lock()
	defer m.progress.L.Unlock()
	now := m.elapsed()
	if now >= m.step.at(0) && now < m.step.end() {
		m.measured += records
	}
	for record := m.total; m.step.Rate > 0 && record < m.total+records; record++ {
		if due := m.step.due(record); due >= m.step.at(0) {
			check(m.latencies.RecordValue((now - due).Microseconds()))
			m.caughtUp = m.caughtUp || due >= m.step.at(0.75) && now-due < backlogMax
		}
	}
	m.total += records
	m.progress.Signal()
}

func (m *meter) await(records int) {
	m.progress.L.Lock()
	defer m.progress.L.Unlock()
	for m.total < records {
		m.progress.Wait()
	}
}

func (m *meter) saturate(w writer, value []byte) (sent int) {
	send, finish := w.send, func() {}
	if b, ok := w.(bulkWriter); ok {
		send, finish = b.bulk()
	}
	defer finish()
	for ; m.elapsed() < m.step.end(); sent += chunk {
		m.await(sent + chunk - w.window(len(value)))
		for range chunk {
			send(value)
		}
	}
	return sent
}

func (m *meter) pace(w writer, value []byte) (sent int) {
	for m.step.due(sent) < m.step.end() {
		now := m.elapsed()
		if now > m.step.end()+grace {
			break
		}
		if early := m.step.due(sent) - now; early > 0 {
			m.clock.sleep(early)
			continue
		}
		sent++
		m.await(sent - w.window(len(value)))
		w.send(value)
	}
	return sent
}

// repeat is one caller. It times the calls that end in the measured interval, and the last one, which may be a stall.
func (m *meter) repeat(call func([]byte), value []byte) {
	for begun := m.elapsed(); begun < m.step.end(); begun = m.elapsed() {
		call(value)
		if now := m.elapsed(); now >= m.step.at(0) {
			m.progress.L.Lock()
			check(m.latencies.RecordValue((now - begun).Microseconds()))
			m.progress.L.Unlock()
		}
		m.acknowledged(1)
	}
}

func (m *meter) run(system any, s step) result {
	calls := make([]func([]byte), s.Callers)
	for number := range calls {
		calls[number] = system.(service).caller(number)
	}
	value := make([]byte, s.SizeBytes)
	must(rand.Read(value))
	m.progress.L.Lock()
	m.latencies = hdrhistogram.New(1, time.Hour.Microseconds(), 2)
	m.step, m.start, m.total, m.measured, m.caughtUp = s, m.clock.now(), 0, 0, false
	m.progress.L.Unlock()

	sustained := true
	switch {
	case s.Callers > 0:
		var callers sync.WaitGroup
		for _, call := range calls {
			callers.Go(func() { m.repeat(call, value) })
		}
		callers.Wait()
	case s.Rate == 0:
		m.await(m.saturate(system.(writer), value))
	default:
		sent := m.pace(system.(writer), value)
		m.await(sent)
		// Percentiles that leave out unsent records would flatter the system.
		sustained = m.caughtUp && s.due(sent) >= s.end()
	}
	found := result{m.total, float64(m.measured) / s.Seconds, sustained, [][2]int64{}}
	for _, bar := range m.latencies.Distribution() {
		if bar.Count > 0 {
			found.Histogram = append(found.Histogram, [2]int64{bar.To, bar.Count})
		}
	}
	return found
}
