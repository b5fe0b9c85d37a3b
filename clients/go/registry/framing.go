package registry

import (
	"encoding/binary"
	"errors"
	"slices"

	"logcluster.example/clients/go/logcluster"
)

// A value starts with a zero byte and the schema ID. For Protobuf, the message's position follows.
const (
	prefixBytes = 5
	maxIndexes  = 100
)

// A position has the index of a message in its file, and then in each enclosing message.
type position []int64

var errNotProtobuf = errors.New("the value has a schema ID, but is not Protobuf")

func prefixOf(id int32) []byte { return binary.BigEndian.AppendUint32([]byte{0}, uint32(id)) }

func (p position) appendTo(prefix []byte) []byte {
	if slices.Equal(p, position{0}) {
		return append(prefix, 0)
	}
	prefix = binary.AppendVarint(prefix, int64(len(p)))
	for _, index := range p {
		prefix = binary.AppendVarint(prefix, index)
	}
	return prefix
}

func cutID(data []byte) (id int32, rest []byte, err error) {
	if len(data) >= prefixBytes && data[0] == 0 {
		if id = int32(binary.BigEndian.Uint32(data[1:])); id > 0 {
			return id, data[prefixBytes:], nil
		}
	}
	return 0, nil, errors.New("the value does not start with a zero byte and a schema ID; it was written without a registry")
}

func cutPosition(data []byte) (p position, rest []byte, err error) {
	count, size := binary.Varint(data)
	if size <= 0 || count < 0 || count > maxIndexes {
		return nil, nil, errNotProtobuf
	}
	p, rest = make(position, max(count, 1)), data[size:]
	for i := range count {
		if p[i], size = binary.Varint(rest); size <= 0 || p[i] < 0 {
			return nil, nil, errNotProtobuf
		}
		rest = rest[size:]
	}
	return p, rest, nil
}

func framed[T any](prefix []byte, plain logcluster.Codec[T]) func(T) ([]byte, error) {
	return func(value T) ([]byte, error) {
		payload, err := plain.Encode(value)
		if err != nil {
			return nil, err
		}
		return slices.Concat(prefix, payload), nil
	}
}

func refuseToWrite[T any](T) ([]byte, error) {
	return nil, errors.New("this codec only reads; to write, make one that registers or looks up its schema")
}
