package logcluster

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	bufferBytes       = 32 << 20
	recordOverhead    = 128 // the memory of a buffered record besides its data
	maxRequestBatches = 1_000
	maxBatchHeaders   = 1_000_000
	// These limit a batch of delayed records, or of records with message IDs.
	maxSpecialRecords, maxSpecialHeaders = 1_000, 16_000
	// The records of a batch time out together, so it stays open only briefly.
	maxBatchAge = time.Second
	// Brokers refuse a whole batch for one timestamp that is too far ahead.
	futureMs = 60_000
)

// A batchKind is what the records of a batch have in common.
type batchKind struct{ hasIDs, isFuture bool }

type batch struct {
	lane *lane
	kind batchKind
	data []byte

	results         []*Result
	deliverAtMs     []int64
	headers         int
	baseMs, maxMs   int64
	timed           bool // some record has a timestamp of its own
	opened, touched time.Time

	sealed    bool // takes no more records
	sent      bool
	inFlight  bool
	uncertain bool // an attempt may have stored it
}

func (b *batch) memory() int { return len(b.data) + recordOverhead*len(b.results) }

// A lane is a sequence of batches, of which only the first may have been sent.
type lane struct {
	partition int32
	batches   []*batch
	token     []byte
	abandoned int32
	progress  time.Time // of the latest final result
	obstacle  *Error    // what the first batch waits for
	lastBytes int       // the sizes of the previous batch, from which the next one starts
	lastCount int
}

func (l *lane) first() *batch {
	if len(l.batches) == 0 {
		return nil
	}
	return l.batches[0]
}

type partitionLanes struct {
	ordinary, delayed lane
	memory            int
	isOffline         bool
}

// lanes holds a producer's unconfirmed records. It performs no I/O.
type lanes struct {
	layout     *pb.TopicLayout // the latest one
	routing    *pb.TopicLayout // by which the buffered records were assigned
	hash       func([]byte) uint32
	partitions []*partitionLanes
	active     []*lane // those with batches; the one that has waited longest for a request comes first
	memory     int
	sticky     int32     // the partition for records without a key
	stickyTo   *batch    // the batch that they are filling
	now        time.Time // coarse, because reading the clock for each record is too slow
	misrouted  bool
}

func (q *lanes) adopt(layout *pb.TopicLayout) {
	q.markOffline(false)
	q.layout = layout
	for n := int32(len(q.partitions)); n < layout.PartitionCount; n++ {
		q.partitions = append(q.partitions, &partitionLanes{ordinary: lane{partition: n}, delayed: lane{partition: n}})
	}
	if q.markOffline(true); q.routing == nil {
		q.route()
	}
}

func (q *lanes) markOffline(isOffline bool) {
	for _, partition := range q.layout.GetOfflinePartitions() {
		q.partitions[partition].isOffline = isOffline
	}
}

func (q *lanes) route() {
	q.routing, q.hash, q.misrouted = q.layout, keyHashes[q.layout.Partitioner], false
	q.sticky, q.stickyTo = rand.N(q.layout.PartitionCount), nil
}

// isOutdated reports whether the unsent records must be assigned again before any of them is sent.
func (q *lanes) isOutdated() bool { return q.misrouted || !sameRules(q.routing, q.layout) }

func sameRules(a, b *pb.TopicLayout) bool {
	return a.PartitionCount == b.PartitionCount && a.Partitioner == b.Partitioner &&
		a.MaxBatchBytes == b.MaxBatchBytes && a.RequiresKey == b.RequiresKey
}

// check returns why the topic cannot store a record, or nil.
func (q *lanes) check(r *outgoing) *Error {
	r.offsetDelta, r.timestampDelta = 0, 0
	switch size, layout := r.size(), q.layout; {
	case size > int(layout.MaxBatchBytes):
		return refusal(ErrMessageTooLarge, "the record has %d bytes; the limit is %d", size, layout.MaxBatchBytes).
			withHint("Send smaller records, or raise the topic's max.message.bytes.")
	case r.key == nil && layout.RequiresKey:
		return refusal(ErrInvalidRecord, "the topic is compacted, so each record needs a key")
	case r.pinned && (r.partition < 0 || r.partition >= layout.PartitionCount):
		return refusal(ErrUnknownTopicOrPartition, "the topic has no partition %d", r.partition)
	}
	return nil
}

// choose returns a record's partition.
func (q *lanes) choose(r *outgoing) int32 {
	count := q.routing.PartitionCount
	if r.pinned {
		return r.partition
	} else if key := r.routingKey(); key != nil {
		return int32(q.hash(key) % uint32(count))
	} else if q.stickyTo != nil && !q.stickyTo.sealed && q.isUsable(q.sticky) {
		return q.sticky
	}
	q.stickyTo = nil
	for range count + 1 { // if none is usable, they still take turns
		if q.sticky = (q.sticky + 1) % count; q.isUsable(q.sticky) {
			break
		}
	}
	return q.sticky
}

func (q *lanes) isUsable(partition int32) bool {
	p := q.partitions[partition]
	return !p.isOffline && p.ordinary.obstacle == nil && q.hasRoom(partition)
}

// hasRoom keeps a stalled partition from filling the buffer.
func (q *lanes) hasRoom(partition int32) bool {
	return q.partitions[partition].memory < bufferBytes-q.memory
}

// add encodes a checked record into its lane's open batch, and reports whether the lane was empty.
func (q *lanes) add(partition int32, r *outgoing, result *Result) (wasEmpty bool) {
	p := q.partitions[partition]
	l := &p.ordinary
	if r.deliverAtMs != 0 {
		l = &p.delayed
	}
	if wasEmpty = len(l.batches) == 0; wasEmpty {
		q.active = append(q.active, l)
	}
	kind := batchKind{r.hasID, r.timed && r.timestampMs > q.now.UnixMilli()+futureMs}
	if wasEmpty || !q.fits(l.batches[len(l.batches)-1], kind, r) {
		q.open(l, kind, r)
	}
	b := l.batches[len(l.batches)-1]
	before := b.memory()
	b.data, b.results = r.appendTo(b.data), append(b.results, result)
	b.headers, b.touched = b.headers+len(r.headers), q.now
	b.timed, b.maxMs = b.timed || r.timed, max(b.maxMs, b.baseMs+r.timestampDelta)
	if r.deliverAtMs != 0 {
		b.deliverAtMs = append(b.deliverAtMs, r.deliverAtMs)
	}
	result.position.Partition, result.pinned, result.timed = partition, r.pinned, r.timed
	p.memory += b.memory() - before
	q.memory += b.memory() - before
	if q.stickyTo == nil && partition == q.sticky {
		q.stickyTo = b
	}
	return wasEmpty
}

// fits sets a record's deltas for a batch, and seals the batch if it cannot take the record.
func (q *lanes) fits(b *batch, kind batchKind, r *outgoing) bool {
	r.offsetDelta, r.timestampDelta = int64(len(b.results)), 0
	if r.timed {
		r.timestampDelta = r.timestampMs - b.baseMs
	} else if b.timed {
		r.timestampDelta = time.Now().UnixMilli() - b.baseMs
	}
	isSpecial := kind.hasIDs || r.deliverAtMs != 0
	b.sealed = b.sealed || b.kind != kind || b.headers+len(r.headers) > maxBatchHeaders ||
		len(b.data)+r.size() > int(min(q.layout.MaxBatchBytes, q.layout.MaxRequestBytes)) ||
		isSpecial && (len(b.results) == maxSpecialRecords || b.headers+len(r.headers) > maxSpecialHeaders)
	return !b.sealed
}

func (q *lanes) open(l *lane, kind batchKind, first *outgoing) {
	first.offsetDelta, first.timestampDelta = 0, 0
	if n := len(l.batches); n > 0 {
		l.lastBytes, l.lastCount = len(l.batches[n-1].data), len(l.batches[n-1].results)
	}
	b := &batch{lane: l, kind: kind, opened: q.now, baseMs: first.timestampMs}
	b.data, b.results = make([]byte, 0, max(l.lastBytes, first.size())), make([]*Result, 0, l.lastCount)
	if !first.timed {
		b.baseMs = time.Now().UnixMilli()
	}
	l.batches = append(l.batches, b)
}

// take fills a request with new batches, or with those that have been sent before.
func (q *lanes) take(again bool) (batches []*batch, encoded []*pb.OutgoingBatch) {
	if !again && q.isOutdated() {
		return nil, nil
	}
	room := int(q.layout.MaxRequestBytes)
	q.active = slices.DeleteFunc(q.active, func(l *lane) bool {
		b := l.first()
		if b.sent != again || b.inFlight || len(batches) == maxRequestBatches || len(batches) > 0 && len(b.data) > room {
			return false
		}
		room -= len(b.data) + 10*len(b.deliverAtMs)
		batches = append(batches, b)
		return true
	})
	for _, b := range batches {
		records := &pb.EncodedRecords{Data: b.data, Count: int32(len(b.results))}
		if b.timed {
			records.BaseTimestampMs, records.MaxTimestampMs = new(b.baseMs), b.maxMs
		}
		encoded = append(encoded, &pb.OutgoingBatch{
			Partition: b.lane.partition, LaneToken: b.lane.token, AbandonedCount: b.lane.abandoned, IsRetry: b.sent,
			PartitionCount: q.routing.PartitionCount, Records: records, DeliverAtMs: b.deliverAtMs, HasMessageIds: b.kind.hasIDs,
		})
		b.sealed, b.sent, b.inFlight = true, true, true
		q.active = append(q.active, b.lane)
	}
	return batches, encoded
}

// remove drops a lane's first batch. The caller then calls prune.
func (q *lanes) remove(b *batch) {
	l := b.lane
	l.batches[0], l.batches = nil, l.batches[1:]
	l.lastBytes, l.lastCount, b.sealed = len(b.data), len(b.results), true
	q.partitions[l.partition].memory -= b.memory()
	q.memory -= b.memory()
	if len(l.batches) == 0 {
		l.obstacle = nil
	}
}

func (q *lanes) prune() {
	q.active = slices.DeleteFunc(q.active, func(l *lane) bool { return len(l.batches) == 0 })
}

func (q *lanes) hasSentBatches() bool {
	return slices.ContainsFunc(q.active, func(l *lane) bool { return l.first().sent })
}

// holds reports whether a record up to the given order is unconfirmed.
func (q *lanes) holds(order uint64) bool {
	return slices.ContainsFunc(q.active, func(l *lane) bool { return l.first().results[0].order <= order })
}

// reassign distributes all records by the latest layout, in their order. None may have been sent.
func (q *lanes) reassign(refuse func(*Result, error)) {
	type buffered struct {
		outgoing
		result  *Result
		touched time.Time
	}
	var records []buffered
	for _, l := range q.active {
		for b := l.first(); b != nil; b = l.first() {
			for i, data := 0, b.data; i < len(b.results); i++ {
				result, r := b.results[i], outgoing{hasID: b.kind.hasIDs, partition: l.partition}
				data = data[r.parse(data):]
				r.timestampMs, r.timed, r.pinned = b.baseMs+r.timestampDelta, result.timed, result.pinned
				if b.deliverAtMs != nil {
					r.deliverAtMs = b.deliverAtMs[i]
				}
				records = append(records, buffered{r, result, b.touched})
			}
			q.remove(b)
		}
		l.lastBytes, l.lastCount = 0, 0
	}
	q.prune()
	q.route()
	slices.SortFunc(records, func(a, b buffered) int { return cmp.Compare(a.result.order, b.result.order) })
	for _, r := range records {
		if err := q.check(&r.outgoing); err != nil {
			refuse(r.result, err)
		} else {
			q.now = r.touched // keeps the record's timeout
			q.add(q.choose(&r.outgoing), &r.outgoing, r.result)
		}
	}
	q.now = time.Now()
}
