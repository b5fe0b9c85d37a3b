package logcluster

import (
	"bytes"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	pb "logcluster.example/clients/go/logclusterv1"
)

const maxRecordBytes, maxMessageBytes = 8 << 20, 16 << 20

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
}

// A Position is the place of a record in its topic.
type Position struct {
	Partition int32
	Offset    int64 // -1 for a record that was sent with a delay
}

// A Message is a record that was read.
type Message[T any] struct {
	Topic string
	Position
	Key       []byte
	Value     T
	Raw       []byte // the value before decoding
	Tombstone bool   // the record has no value, and Value is zero
	Headers   []Header
	Timestamp time.Time
}

// encode returns a record that shares no memory with r, and its size.
func (c Codec[T]) encode(r Record[T]) (*pb.OutgoingRecord, int, error) {
	out := &pb.OutgoingRecord{Key: bytes.Clone(r.Key)}
	if !r.Tombstone {
		value, err := c.Encode(r.Value)
		if err != nil {
			return nil, 0, refusal(ErrInvalidRecord, "cannot encode the value: %w", err)
		}
		out.Value = append([]byte{}, value...) // never nil, which would be a tombstone
	}
	for _, h := range r.Headers {
		if !utf8.ValidString(h.Key) {
			return nil, 0, refusal(ErrInvalidRecord, "the header key %q is not UTF-8", h.Key)
		}
		out.Headers = append(out.Headers, &pb.Header{Key: h.Key, Value: bytes.Clone(h.Value)})
	}
	if !r.Timestamp.IsZero() {
		out.TimestampMs = new(r.Timestamp.UnixMilli())
	}
	if r.Partition != nil {
		out.Partition = new(*r.Partition)
	}
	if r.Delay > 0 {
		out.DeliverAtMs = time.Now().Add(r.Delay).UnixMilli()
	}
	size := proto.Size(out)
	if size > maxRecordBytes {
		return nil, 0, refusal(ErrMessageTooLarge, "the record has %d bytes; the limit is %d", size, maxRecordBytes)
	}
	return out, size, nil
}

// decode fills in everything but Value even if it fails.
func (c Codec[T]) decode(topic string, partition int32, r *pb.Record) (Message[T], error) {
	in := Message[T]{
		Topic: topic, Position: Position{partition, r.Offset},
		Key: r.Key, Raw: r.Value, Tombstone: r.Value == nil, Timestamp: time.UnixMilli(r.GetTimestampMs()),
	}
	for _, h := range r.Headers {
		in.Headers = append(in.Headers, Header{h.Key, h.Value})
	}
	if in.Tombstone {
		return in, nil
	}
	value, err := c.Decode(r.Value)
	if err != nil {
		return in, refusal(ErrUndecodableRecord, "topic %s, partition %d, offset %d: %w",
			topic, partition, r.Offset, err)
	}
	in.Value = value
	return in, nil
}
