package logcluster

import (
	"cmp"
	"slices"

	pb "logcluster.example/clients/go/logclusterv1"
)

type holdingState uint8

const (
	queued   holdingState = iota // decoded from the stream, but not handed out
	open                         // the application has it
	finished                     // it waits for its outputs, or for earlier records
	missing                      // given back; it keeps later records from being acknowledged
	void                         // no longer part of its track
)

// A holding is a record that a subscription has taken from the stream and not yet acknowledged. It
// is handed out at most once, so that an old message cannot acknowledge a later delivery.
type holding struct {
	track   *track
	source  *source
	offset  int64
	outputs outputs
	sinceMs uint32 // when it was handed out, by the subscriber's clock
	size    int32
	retries int32
	state   holdingState

	isAcknowledged bool // by the application
}

// A source is what the records of one PartitionRecords have in common.
type source struct {
	cursor []byte
	stream int
}

func (h *holding) ack() {
	s := h.track.subscriber
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finish(h)
}

func (h *holding) propagator() Propagator { return h.track.subscriber.client.config.Propagator }

func (h *holding) acknowledgement() *pb.Acknowledgement {
	return &pb.Acknowledgement{Topic: h.track.topic, Partition: h.track.partition, Cursor: h.source.cursor, Offset: h.offset}
}

type topicPartition struct {
	topic     string
	partition int32
}

// A track is a subscription's progress in one pass over a partition. The subscriber's lock guards it.
type track struct {
	topicPartition
	subscriber *subscriber
	pass       string
	isReplaced bool

	offset int64  // everything up to here is acknowledged
	cursor []byte // for that offset; nil if there is none yet
	unsent bool
	held   []*holding // every delivered record after that offset, in order
	filled int64      // no holding up to this offset is missing
}

func (t *track) search(offset int64) (int, bool) {
	if n := len(t.held); n == 0 || t.held[n-1].offset < offset {
		return n, false
	}
	return slices.BinarySearchFunc(t.held, offset, func(h *holding, offset int64) int { return cmp.Compare(h.offset, offset) })
}

// hold inserts a delivered record, unless the application has it or has finished it.
func (t *track) hold(h *holding) bool {
	if h.offset <= t.offset {
		return false
	}
	i, found := t.search(h.offset)
	// What the broker has passed over, for example because it has expired, will not come again.
	for j := i - 1; j >= 0 && t.held[j].offset > t.filled; j-- {
		if t.held[j].state == missing {
			t.held[j].state = finished
		}
	}
	switch t.filled = h.offset; {
	case !found:
		t.held = slices.Insert(t.held, i, h)
	case t.held[i].state == missing:
		h.retries, t.held[i] = t.held[i].retries, h
	default:
		return false
	}
	return true
}

// adopt gives the held records up to an offset the cursor of their redelivery.
func (t *track) adopt(from *source, first, last int64) {
	i, _ := t.search(first)
	for ; i < len(t.held) && t.held[i].offset <= last; i++ {
		t.held[i].source = from
	}
}

// renew replaces a holding by one in another state that the application does not have.
func (t *track) renew(h *holding, state holdingState) *holding {
	i, _ := t.search(h.offset)
	t.held[i] = &holding{track: t, source: h.source, offset: h.offset, size: h.size, retries: h.retries, state: state}
	t.subscriber.discard(h)
	if state == missing {
		t.filled = min(t.filled, h.offset-1)
	}
	return t.held[i]
}

// giveBack turns the queued records from an index on into missing ones.
func (t *track) giveBack(from int) {
	for i := len(t.held) - 1; i >= from; i-- {
		h := t.held[i]
		if isLast := i == len(t.held)-1; isLast && h.retries == 0 && (h.state == queued || h.state == missing) {
			t.drop(i, i+1)
		} else if h.state == queued {
			t.renew(h, missing)
		}
	}
}

// drop removes holdings without acknowledging them.
func (t *track) drop(from, to int) {
	for _, h := range t.held[from:to] {
		t.subscriber.discard(h)
	}
	t.held = slices.Delete(t.held, from, to)
}

// passFirst acknowledges the first holding.
func (t *track) passFirst() {
	h := t.held[0]
	t.offset, t.cursor, t.unsent = h.offset, h.source.cursor, true
	t.subscriber.discard(h)
	if t.held[0] = nil; len(t.held) == 1 {
		t.held = t.held[:0] // keeps the array for the next record
	} else {
		t.held = t.held[1:]
	}
}

// isAwaitingOutputs reports whether the next acknowledgement waits only for sends.
func (t *track) isAwaitingOutputs() bool { return len(t.held) > 0 && t.held[0].state == finished }

// A chunk is the part of one PartitionRecords that has not been decoded yet.
type chunk struct {
	track       *track
	source      *source
	firstOffset int64
	batches     []*pb.EncodedRecords
	position    int // in the first batch
}

// A delivery is a record before its value is decoded.
type delivery struct {
	*holding
	key, value  []byte
	headers     []Header
	timestampMs int64
}

var errCorrupt = refusal(ErrCorruptMessage, "the broker has delivered a malformed record")

// next decodes a record into d, and returns its offset and size. The size is 0 at the end.
func (c *chunk) next(d *delivery) (offset int64, size int, err error) {
	for len(c.batches) > 0 && c.position == len(c.batches[0].Data) {
		c.batches, c.position = c.batches[1:], 0
	}
	if len(c.batches) == 0 {
		return 0, 0, nil
	}
	var r wireRecord
	b := c.batches[0]
	if size = r.parse(b.Data[c.position:]); size == 0 {
		return 0, 0, errCorrupt
	}
	c.position += size
	if d.key, d.value, d.headers, d.timestampMs = r.key, r.value, r.headers, b.GetBaseTimestampMs(); !b.IsAppendTime {
		d.timestampMs += r.timestampDelta
	}
	return b.BaseOffset + r.offsetDelta, size, nil
}

func (c chunk) lastOffset() (last int64) {
	c.batches, last = c.batches[max(len(c.batches)-1, 0):], -1
	for {
		offset, size, _ := c.next(&delivery{})
		if size == 0 {
			return last
		}
		last = offset
	}
}
