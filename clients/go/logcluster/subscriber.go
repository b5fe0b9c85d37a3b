package logcluster

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	holdingsPerAllocation = 64
	// Acknowledgements go out early when they free so much of the broker's window, or the second
	// amount and half of what is held.
	urgentBytes, worthwhileBytes = 1 << 20, 64 << 10
)

// A subscriber is the part of a subscription that does not depend on the type of its values. It
// decides what is acknowledged. Its methods in this file require the lock.
type subscriber struct {
	client  *Client
	options *pb.SubscribeOptions
	urgent  signal // makes the stream send without waiting for its timer
	blocked signal // tells the supervisor of awaited
	stop    context.CancelFunc

	mu                           monitor
	tracks                       map[topicPartition]*track
	chunks                       []chunk
	spare                        []holding
	bufferedRecords, openRecords int // in chunks, and with the application
	heldRecords                  int
	unsentRecords, unsentBytes   int
	awaited                      *Result // a send that holds back an acknowledgement
	sendFailure                  error   // why records were rewound; the application has not been told
	processor                    *processor
	tasks                        uint64 // how many all processors have admitted
	isWaiting                    bool   // a read waits for records
	looping, transacting         bool   // closing waits for these to end
	awaitsOpen                   bool   // closing also waits for manual acknowledgements
	mustCommit                   bool   // a member of a group has acknowledged something
	nowMs                        uint32
	slowest                      slowest
	accepted, closing, leaving   bool
	err                          error // why the subscription has ended

	// Of the current stream.
	stream    int
	endStream context.CancelCauseFunc
	isBusy    bool // it has not been able to take records yet
	isStale   bool // it has passed records that must be delivered again
	recalled  bool // the broker awaits the answer to a recall
}

// apply never waits for the application: the broker's window bounds the buffer.
func (s *subscriber) apply(response *pb.SubscribeResponse) error {
	for _, position := range response.Positions {
		t := s.trackOf(position.Topic, position.Partition, position.PassId)
		if t.unsent = position.Offset < t.offset; !t.unsent {
			t.offset, t.cursor = position.Offset, position.Cursor
			passed, _ := t.search(position.Offset + 1)
			t.drop(0, passed)
			s.advance(t)
		}
	}
	for _, from := range response.Partitions {
		if len(from.Records) > 0 {
			return errOldBroker
		}
		c := chunk{s.trackOf(from.Topic, from.Partition, from.PassId), &source{from.Cursor, s.stream}, from.FirstOffset, from.Batches, 0}
		if held := c.track.held; len(held) > 0 && held[len(held)-1].offset >= c.firstOffset {
			c.track.adopt(c.source, c.firstOffset, c.lastOffset())
		}
		if !s.isStale {
			s.chunks = append(s.chunks, c)
			for _, b := range from.Batches {
				s.bufferedRecords += int(b.Count)
			}
		}
	}
	if response.Recall {
		s.recalled = true
		s.dropChunks()
		if s.processor != nil {
			s.processor.windDown(min(fromMillis(response.RecallMs)/4, maxGapTime))
		} else {
			s.giveBack()
		}
		s.urgent.notify()
	}
	return nil
}

func (s *subscriber) trackOf(topic string, partition int32, pass string) *track {
	key := topicPartition{topic, partition}
	t := s.tracks[key]
	if t != nil && t.pass == pass {
		return t
	} else if t != nil {
		t.isReplaced = true
		t.drop(0, len(t.held))
	}
	s.tracks[key] = &track{topicPartition: key, subscriber: s, pass: pass, offset: -1}
	return s.tracks[key]
}

// take decodes the next record that the application does not have yet, and holds it as queued.
func (s *subscriber) take(d *delivery) bool {
	for len(s.chunks) > 0 {
		c := &s.chunks[0]
		offset, size, err := c.next(d)
		if err != nil {
			s.end(err)
			return false
		} else if size == 0 {
			s.chunks[0], s.chunks = chunk{}, s.chunks[1:]
			continue
		}
		if s.bufferedRecords--; offset < c.firstOffset || c.track.isReplaced {
			continue
		}
		if len(s.spare) == 0 {
			s.spare = make([]holding, holdingsPerAllocation)
		}
		h := &s.spare[0]
		h.track, h.source, h.offset, h.size = c.track, c.source, offset, int32(size)
		if c.track.hold(h) {
			d.holding, s.spare = h, s.spare[1:]
			s.heldRecords++
			return true
		}
	}
	return false
}

func (s *subscriber) handOut(h *holding, outputs outputs) {
	h.state, h.outputs, h.sinceMs = open, outputs, s.nowMs
	s.openRecords++
}

// finish acknowledges an open record, once its outputs are stored and earlier records are finished.
func (s *subscriber) finish(h *holding) {
	if h.state != open {
		return
	}
	h.state, h.isAcknowledged = finished, true
	s.noteDuration(h)
	s.client.sends.end(&h.outputs.sends)
	if t := h.track; t.held[0] == h {
		s.advance(t)
	} else if _, err := h.outputs.check(); err != nil {
		s.failOutputs(h, err)
	}
	if s.openRecords--; s.openRecords == 0 && (s.recalled || s.closing || s.isBusy) {
		s.urgent.notify()
		s.mu.broadcast()
	}
}

func (s *subscriber) noteDuration(h *holding) { s.slowest.note(s.nowMs, s.nowMs-h.sinceMs) }

// advance acknowledges the records at the beginning of a track that are finished.
func (s *subscriber) advance(t *track) {
	for t.isAwaitingOutputs() {
		h := t.held[0]
		pending, err := h.outputs.check()
		if err != nil {
			s.failOutputs(h, err)
			break
		} else if pending != nil {
			if s.awaited == nil {
				s.awaited = pending
				s.blocked.notify()
			}
			break
		}
		s.unsentRecords, s.unsentBytes, s.mustCommit = s.unsentRecords+1, s.unsentBytes+int(h.size), s.options.Group != ""
		s.heldRecords--
		t.passFirst()
	}
	// With half of the delivered records done, the broker can refill its window in time.
	limit := int(s.options.MaxUnacknowledged)
	isWorthwhile := s.unsentBytes >= worthwhileBytes || limit > 0 && s.unsentRecords > limit/4
	if s.unsentBytes >= urgentBytes || isWorthwhile && s.unsentRecords >= s.bufferedRecords+s.heldRecords {
		s.unsentRecords, s.unsentBytes = 0, 0
		s.urgent.notify()
	}
}

func (s *subscriber) failOutputs(h *holding, err error) {
	switch {
	case err != errOthersSend:
		s.sendFailure = cmp.Or(s.sendFailure, err)
		s.rewind(h)
	case s.processor != nil:
		s.processor.repeat(h)
	default: // Process has returned
		if s.rewind(h); s.isWaiting {
			s.endStream(errAgain)
		}
	}
	s.mu.broadcast()
}

// rewind makes the next read deliver a record again, with all that follow it in its partition.
func (s *subscriber) rewind(h *holding) {
	i, _ := h.track.search(h.offset)
	h.track.drop(i, len(h.track.held))
	s.markStale()
}

func (s *subscriber) markStale() {
	s.isStale = true
	s.dropChunks()
	s.giveBack()
}

// discard takes note that a holding has left its track.
func (s *subscriber) discard(h *holding) {
	if h.state == open {
		s.openRecords--
	}
	h.state, h.outputs = void, outputs{}
}

func (s *subscriber) dropChunks() { s.chunks, s.bufferedRecords = nil, 0 }

// giveBack drops all records that the application has not been given.
func (s *subscriber) giveBack() {
	for _, t := range s.tracks {
		t.giveBack(0)
	}
	if s.processor != nil {
		s.processor.dropRetries()
	}
}

// nextRequest returns what the broker has not been told yet.
func (s *subscriber) nextRequest() *pb.SubscribeRequest {
	canTake := s.isWaiting || s.processor != nil && s.processor.canTake()
	s.isBusy = s.isBusy && s.openRecords > 0 && !canTake
	request := &pb.SubscribeRequest{IsBusy: s.isBusy, SlowestMs: s.slowest.value()}
	s.unsentRecords, s.unsentBytes, s.heldRecords = 0, 0, 0
	for _, t := range s.tracks {
		if s.heldRecords += len(t.held); t.unsent {
			ack := &pb.Acknowledgement{Topic: t.topic, Partition: t.partition, Cursor: t.cursor, Offset: t.offset}
			t.unsent, request.Acknowledgements = false, append(request.Acknowledgements, ack)
		}
	}
	if s.recalled && !s.anyTrack(s.delaysRecall) {
		s.recalled, request.Recalled = false, true
	}
	return request
}

func (s *subscriber) delaysRecall(t *track) bool {
	return t.isAwaitingOutputs() || slices.ContainsFunc(t.held, func(h *holding) bool {
		return (h.state == open || h.state == queued) && h.source.stream == s.stream
	})
}

func (s *subscriber) anyTrack(test func(*track) bool) bool {
	for _, t := range s.tracks {
		if test(t) {
			return true
		}
	}
	return false
}

// end fails the subscription for good.
func (s *subscriber) end(err error) {
	if s.err == nil {
		s.err = err
	}
	s.dropChunks()
	s.stop()
	s.mu.broadcast()
}

// slowest remembers the longest work of ten periods. A period ends with the first work after a minute.
type slowest struct {
	longestMs [10]uint32
	period    int
	beganMs   uint32
}

func (s *slowest) note(nowMs, tookMs uint32) {
	if nowMs-s.beganMs >= uint32(time.Minute/time.Millisecond) {
		s.period, s.beganMs = (s.period+1)%len(s.longestMs), nowMs
		s.longestMs[s.period] = 0
	}
	s.longestMs[s.period] = max(s.longestMs[s.period], tookMs)
}

func (s *slowest) value() int32 { return millis(fromMillis(int64(slices.Max(s.longestMs[:])))) }
