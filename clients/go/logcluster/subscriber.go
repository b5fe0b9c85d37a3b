package logcluster

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "logcluster.example/clients/go/logclusterv1"
)

const windowBytes = 4 << 20 // the broker pauses when this much is unacknowledged

// A subscriber is the untyped state of a subscription. This file tracks what is delivered and
// acknowledged, and stream.go exchanges that with a broker.
type subscriber struct {
	client  *Client
	options *pb.SubscribeOptions
	close   func() error
	urgent  chan struct{} // makes the stream send without waiting for its timer

	mu         monitor
	partitions map[topicPartition]*progress
	sequence   int64       // of the last delivery
	buffer     []*delivery // not yet taken by the application
	current    []*delivery // taken; the first one is unacknowledged
	withheld   []*delivery // current deliveries that only an explicit call may acknowledge
	enlisted   int         // current deliveries in running transactions
	stale      bool        // a transaction has failed, so the stream must be reopened

	unsent        []*progress
	unsentRecords int
	unsentBytes   int
	mustCommit    bool // something has been acknowledged

	endStream context.CancelCauseFunc
	accepted  bool
	recalled  bool // the broker awaits the answer to a recall
	closing   bool
	err       error // why the subscription has ended
}

type topicPartition struct {
	topic     string
	partition int32
}

// progress is the latest acknowledgement of a partition.
type progress struct {
	topicPartition
	cursor   []byte // nil if there is none yet
	offset   int64
	sequence int64
	unsent   bool
	running  *pb.TransactRequest // the transaction with inputs from this partition
}

func (t topicPartition) acknowledgement(cursor []byte, offset int64) *pb.Acknowledgement {
	return &pb.Acknowledgement{Topic: t.topic, Partition: t.partition, Cursor: cursor, Offset: offset}
}

// A delivery is one arrival of a record. Unlike offsets, sequences increase through redeliveries.
type delivery struct {
	owner    *subscriber
	progress *progress
	record   *pb.Record
	cursor   []byte
	size     int
	sequence int64

	withheld bool
	enlisted bool
}

// advance finishes the current deliveries, and waits for a buffer that is not empty.
func (s *subscriber) advance(ctx context.Context) ([]*delivery, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.mu.await(ctx, func() bool { return s.enlisted == 0 }); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(s.withheld, (*delivery).isPending) {
		s.stale = true
	} else {
		for len(s.current) > 0 {
			s.current[0].acknowledge()
		}
	}
	if s.stale && !s.closing {
		s.buffer = nil
		s.endStream(errRewind)
	}
	s.current, s.withheld, s.stale = nil, nil, false
	s.mu.broadcast()
	_ = s.mu.await(ctx, func() bool { return len(s.buffer) > 0 || s.closing || s.err != nil })
	if s.closing {
		return nil, errSubscriptionClosed
	}
	return s.buffer, cmp.Or(s.err, ctx.Err())
}

// take makes the start of the buffer current, unless the buffer was dropped after advance.
func (s *subscriber) take(deliveries []*delivery, withhold bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if first(s.buffer) != deliveries[0] {
		return false
	}
	if s.current, s.buffer = deliveries, s.buffer[len(deliveries):]; len(s.buffer) == 0 {
		s.buffer = nil // frees the records
	}
	if withhold {
		deliveries[0].withhold()
	}
	return true
}

func (s *subscriber) hasCurrent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.current) > 0
}

func (s *subscriber) withholdCurrent() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.current {
		d.withhold()
	}
}

func (d *delivery) enlist(request *pb.TransactRequest) error {
	s := d.owner
	s.mu.Lock()
	defer s.mu.Unlock()
	// Committing d would also commit an earlier input whose transaction has failed.
	skipped := func(w *delivery) bool {
		return w.progress == d.progress && w.sequence < d.sequence && w.isPending() && !w.enlisted
	}
	switch {
	case d.isAcknowledged() || d.enlisted:
		return errInputUsed
	case s.options.Group == "":
		return refusal(ErrInvalidRequest, "an input must come from a subscription with a group")
	case d.progress.running != nil && d.progress.running != request:
		return refusal(ErrInvalidRequest, "the transactions on one partition's messages must run one at a time, in order")
	case !d.isPending() || slices.ContainsFunc(s.withheld, skipped):
		return errInputLost
	}
	d.enlisted, d.progress.running = true, request
	s.enlisted++
	request.Acknowledgements = append(request.Acknowledgements, d.progress.acknowledgement(d.cursor, d.record.Offset))
	return nil
}

func (d *delivery) resolve(enlisted bool, err error) {
	s := d.owner
	s.mu.update(func() {
		if enlisted {
			d.enlisted, d.progress.running = false, nil
			s.enlisted--
		}
		if err == nil {
			d.acknowledge()
		} else if d.isPending() {
			d.withhold()
			s.stale = true
		}
	})
}

// The remaining methods require the subscriber's lock.

func (d *delivery) isAcknowledged() bool { return d.sequence <= d.progress.sequence }

// isPending reports whether a delivery that was taken can still be acknowledged.
func (d *delivery) isPending() bool {
	oldest := first(d.owner.current)
	return oldest != nil && oldest.sequence <= d.sequence && !d.isAcknowledged()
}

func (d *delivery) withhold() {
	if !d.withheld {
		d.withheld = true
		d.owner.withheld = append(d.owner.withheld, d)
	}
}

func (d *delivery) acknowledge() {
	if !d.isPending() {
		return
	}
	s, p := d.owner, d.progress
	p.cursor, p.offset, p.sequence = d.cursor, d.record.Offset, d.sequence
	s.mustCommit = true
	s.markUnsent(p)
	for len(s.current) > 0 && s.current[0].isAcknowledged() {
		s.unsentRecords++
		s.unsentBytes += s.current[0].size
		s.current = s.current[1:]
	}
	idle := len(s.current)+len(s.buffer) == 0
	if idle || s.unsentRecords >= int(s.options.MaxUnacknowledged)/2 || s.unsentBytes >= windowBytes/2 {
		s.sendSoon()
	}
}

func (s *subscriber) markUnsent(p *progress) {
	if !p.unsent && p.cursor != nil {
		p.unsent = true
		s.unsent = append(s.unsent, p)
	}
}

func (s *subscriber) sendSoon() {
	select {
	case s.urgent <- struct{}{}:
	default:
	}
}

func (s *subscriber) progressOf(topic string, partition int32) *progress {
	key := topicPartition{topic, partition}
	if s.partitions[key] == nil {
		s.partitions[key] = &progress{topicPartition: key}
	}
	return s.partitions[key]
}

func (s *subscriber) apply(response *pb.SubscribeResponse) {
	s.accepted = true
	if s.closing {
		return // a position must not replace an acknowledgement that is yet to be committed
	}
	for _, position := range response.Positions {
		p := s.progressOf(position.Topic, position.Partition)
		p.cursor, p.offset = position.Cursor, position.Offset
	}
	for _, batch := range response.Partitions {
		p := s.progressOf(batch.Topic, batch.Partition)
		deliveries := make([]delivery, len(batch.Records))
		for i, record := range batch.Records {
			s.sequence++
			deliveries[i] = delivery{
				owner: s, progress: p, record: record, cursor: batch.Cursor, size: proto.Size(record), sequence: s.sequence,
			}
			s.buffer = append(s.buffer, &deliveries[i])
		}
	}
	if response.Recall {
		s.buffer, s.recalled = nil, true
		s.sendSoon()
	}
}

// nextRequest returns what the broker has not been told yet.
func (s *subscriber) nextRequest() *pb.SubscribeRequest {
	request := &pb.SubscribeRequest{}
	for _, p := range s.unsent {
		p.unsent = false
		request.Acknowledgements = append(request.Acknowledgements, p.acknowledgement(p.cursor, p.offset))
	}
	s.unsent, s.unsentRecords, s.unsentBytes = s.unsent[:0], 0, 0
	if s.recalled && len(s.current) == 0 {
		s.recalled, request.Recalled = false, true
	}
	return request
}
