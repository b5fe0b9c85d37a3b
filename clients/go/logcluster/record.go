package logcluster

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	maxMessageBytes   = 16 << 20
	maxMessageIDBytes = 512
	maxDelay          = 366 * 24 * time.Hour

	expiryHeader    = "logcluster.expires_at_ms"
	priorityHeader  = "logcluster.priority"
	messageIDHeader = "logcluster.message_id"
)

// A Header is a record's metadata. Keys may repeat, and a nil Value differs from an empty one.
type Header struct {
	Key   string
	Value []byte
}

// A Record is a record to write. All fields are optional.
type Record[T any] struct {
	Key       []byte // records with equal keys go to one partition; nil means no key
	Value     T
	Tombstone bool // writes no value, which deletes the key from a compacted topic
	Headers   []Header
	Timestamp time.Time     // the default is the broker's time
	Partition *int32        // overrides the choice by key, for example new(int32(3))
	Delay     time.Duration // the record enters its topic this long after the call to Send
	// TTL is the time to live, counted from the end of any Delay. Subscriptions skip expired records,
	// and queues make them dead letters.
	TTL time.Duration
	// Priority orders the jobs of a queue that sets queue.priority.max. The highest comes first.
	Priority uint8
	// MessageID stores the record only if its partition has not stored this ID within the topic's
	// message.deduplication.ms. Without a Key, it chooses the partition. It has at most 512 bytes, and
	// cannot be combined with a Delay, a Timestamp, a Tombstone or a transaction.
	MessageID string
}

// A Position is the place of a record in its topic.
type Position struct {
	Partition int32
	Offset    int64 // -1 for a record that was sent with a delay
}

// A Message is a record that was read. Its byte slices may share memory with other messages, so copy
// those that you keep for long.
type Message[T any] struct {
	Topic string
	Position
	Key       []byte
	Value     T
	Raw       []byte // the value before decoding
	Tombstone bool   // the record has no value, and Value is zero
	Headers   []Header
	Timestamp time.Time

	origin origin // nil for a job, or a message that the application has made
}

// An origin is the subscription's side of a message.
type origin interface {
	ack()
	propagator() Propagator
}

// Ack acknowledges a subscription's message, from any goroutine and in any order. A partition is
// committed up to its first message that is not acknowledged. A second call has no effect.
func (m Message[T]) Ack() {
	if m.origin != nil {
		m.origin.ack()
	}
}

// Context returns ctx with the trace of the sender, if the client has a [Propagator]. It is for
// loops: the context of a handler already has that trace.
func (m Message[T]) Context(ctx context.Context) context.Context {
	if m.origin == nil {
		return ctx
	}
	return m.origin.propagator().context(ctx, m.Headers)
}

// An outgoing record is valid and encoded, and still shares memory with the application.
type outgoing struct {
	wireRecord
	timestampMs   int64 // if timed
	deliverAtMs   int64
	partition     int32 // if pinned
	timed, pinned bool
	hasID         bool // the last header is the message ID
}

// routingKey returns what chooses the partition, or nil.
func (o *outgoing) routingKey() []byte {
	if o.key == nil && o.hasID {
		return o.headers[len(o.headers)-1].Value
	}
	return o.key
}

func (r *Record[T]) validate() *Error {
	for _, h := range r.Headers {
		if !utf8.ValidString(h.Key) {
			return refusal(ErrInvalidRecord, "the header key %q is not UTF-8", h.Key)
		}
	}
	switch timed := !r.Timestamp.IsZero(); {
	case timed && r.Timestamp.UnixMilli() < 0:
		return refusal(ErrInvalidTimestamp, "the timestamp %v is before 1970", r.Timestamp)
	case timed && (r.Delay > 0 || r.MessageID != ""):
		return refusal(ErrInvalidTimestamp, "a record with a Delay or a MessageID cannot have a Timestamp")
	case r.TTL < 0:
		return refusal(ErrInvalidRequest, "the TTL must not be negative, but is %v", r.TTL)
	case r.Delay > maxDelay:
		return refusal(ErrInvalidRequest, "a record can be delayed by at most one year")
	case r.MessageID == "":
		return nil
	case len(r.MessageID) > maxMessageIDBytes || !utf8.ValidString(r.MessageID):
		return refusal(ErrInvalidRequest, "a MessageID must be UTF-8, and have at most %d bytes", maxMessageIDBytes)
	case r.Delay > 0:
		return refusal(ErrInvalidRequest, "a record with a MessageID cannot have a Delay")
	case r.Tombstone:
		return refusal(ErrInvalidRecord, "a tombstone cannot have a MessageID")
	}
	return nil
}

func (c Codec[T]) encode(r *Record[T], out *outgoing) (err error) {
	if invalid := r.validate(); invalid != nil {
		return invalid
	}
	out.key, out.headers = r.Key, slices.Clip(r.Headers)
	if !r.Tombstone {
		if out.value, err = c.Encode(r.Value); err != nil {
			return refusal(ErrInvalidRecord, "cannot encode the value: %w", err)
		} else if out.value == nil {
			out.value = []byte{} // nil would be a tombstone
		}
	}
	if out.timed = !r.Timestamp.IsZero(); out.timed {
		out.timestampMs = r.Timestamp.UnixMilli()
	}
	if out.pinned = r.Partition != nil; out.pinned {
		out.partition = *r.Partition
	}
	if r.Delay > 0 {
		out.deliverAtMs = time.Now().Add(r.Delay).UnixMilli()
	}
	if r.TTL > 0 {
		expiry := max(out.deliverAtMs, time.Now().UnixMilli()) + max(r.TTL.Milliseconds(), 1)
		out.headers = append(out.headers, Header{expiryHeader, strconv.AppendInt(nil, expiry, 10)})
	}
	if r.Priority > 0 {
		out.headers = append(out.headers, Header{priorityHeader, strconv.AppendInt(nil, int64(r.Priority), 10)})
	}
	if out.hasID = r.MessageID != ""; out.hasID {
		others := slices.DeleteFunc(slices.Clone(out.headers), func(h Header) bool { return h.Key == messageIDHeader })
		out.headers = append(others, Header{messageIDHeader, []byte(r.MessageID)})
	}
	return nil
}

// encodeForTransaction returns a record that shares no memory with r.
func (c Codec[T]) encodeForTransaction(r Record[T]) (*pb.OutgoingRecord, error) {
	if r.Delay > 0 || r.MessageID != "" {
		return nil, refusal(ErrInvalidRequest, "a record in a transaction cannot have a Delay or a MessageID")
	}
	var out outgoing
	if err := c.encode(&r, &out); err != nil {
		return nil, err
	} else if size := out.size(); size > maxMessageBytes {
		return nil, refusal(ErrMessageTooLarge, "the record has %d bytes; a transaction can have %d", size, maxMessageBytes)
	}
	encoded := &pb.OutgoingRecord{Key: bytes.Clone(out.key), Value: bytes.Clone(out.value), Headers: headersToProto(out.headers)}
	if out.timed {
		encoded.TimestampMs = new(out.timestampMs)
	}
	if out.pinned {
		encoded.Partition = new(out.partition)
	}
	return encoded, nil
}

// decode sets a message's Value from Raw.
func (c Codec[T]) decode(m *Message[T]) error {
	if m.Tombstone = m.Raw == nil; m.Tombstone {
		return nil
	}
	value, err := c.Decode(m.Raw)
	if err != nil {
		return refusal(ErrUndecodableRecord, "topic %s, partition %d, offset %d: %w", m.Topic, m.Partition, m.Offset, err)
	}
	m.Value = value
	return nil
}

func headersToProto(headers []Header) (converted []*pb.Header) {
	for _, h := range headers {
		converted = append(converted, &pb.Header{Key: h.Key, Value: bytes.Clone(h.Value)})
	}
	return converted
}

func headersFromProto(headers []*pb.Header) (converted []Header) {
	for _, h := range headers {
		converted = append(converted, Header{h.Key, h.Value})
	}
	return converted
}
