package main

import (
	"math"
	"testing"
	"time"
)

const ms = time.Millisecond

// A server in virtual time that blocks its client, which is what causes coordinated omission.
type server struct {
	meter                         *meter
	time, service, stallAt, stall time.Duration
}

func (s *server) now() time.Duration    { return s.time }
func (s *server) sleep(d time.Duration) { s.time += d }
func (s *server) window(int) int        { return chunk }

func (s *server) serve() {
	if s.time >= s.stallAt {
		s.time, s.stall = s.time+s.stall, 0
	}
	s.time += s.service
}

func (s *server) send([]byte) {
	s.serve()
	s.meter.acknowledged(1)
}

func measure(s *server, rate int) result {
	s.meter = newMeter(s)
	return s.meter.run(s, step{SizeBytes: 1, Rate: rate, LeadInS: 1, Seconds: 10})
}

func near(t *testing.T, found, expected float64) {
	t.Helper()
	if math.Abs(found-expected) > expected/50 {
		t.Errorf("found %v, expected %v", found, expected)
	}
}

func (s *server) percentileMs(percent float64) float64 {
	return float64(s.meter.latencies.ValueAtPercentile(percent)) / 1000
}

func TestAStallDelaysEveryRecordThatWasDueDuringIt(t *testing.T) {
	s := &server{service: ms / 10, stallAt: 5000 * ms, stall: 500 * ms}
	if !measure(s, 1000).Sustained {
		t.Error("the server caught up")
	}
	// Timed from the actual send, only one record of 10,000 would be slow.
	near(t, s.percentileMs(50), 0.1)
	near(t, s.percentileMs(99), 410)
	near(t, s.percentileMs(99.9), 491)
}

func TestTheLeadInIsCountedButNotTimed(t *testing.T) {
	found := measure(&server{service: ms / 10, stall: 500 * ms}, 1000)
	if found.Acknowledged != 11000 || len(found.Histogram) != 1 || found.Histogram[0] != [2]int64{100, 10000} {
		t.Errorf("found %+v", found)
	}
}

func TestARateIsNotSustained(t *testing.T) {
	for name, s := range map[string]*server{
		"far too slow":          {service: 2 * ms},
		"two percent too slow":  {service: ms * 102 / 100},
		"records remain unsent": {service: ms / 10, stallAt: 10900 * ms, stall: 1000 * ms},
	} {
		if measure(s, 1000).Sustained {
			t.Error(name)
		}
	}
}

func TestThroughputCountsOnlyTheMeasuredInterval(t *testing.T) {
	near(t, measure(&server{service: 10 * ms}, 0).PerS, 100)
}

func (s *server) caller(int) func([]byte) { return func([]byte) { s.serve() } }

func TestACallerTimesEachCallAfterTheLeadIn(t *testing.T) {
	s := &server{service: ms / 4, stall: 500 * ms}
	s.meter = newMeter(s)
	found := s.meter.run(s, step{SizeBytes: 1, Callers: 1, LeadInS: 1, Seconds: 10})
	if found.Acknowledged != 42000 || found.PerS != 4000 || len(found.Histogram) != 1 || found.Histogram[0][0] != 250 {
		t.Errorf("found %+v", found)
	}
}
