package logcluster

import (
	"encoding/json"
	"errors"

	"google.golang.org/protobuf/proto"
)

// A Codec converts values to and from bytes. Its functions may be called concurrently, and are not
// called for tombstones. The result of Encode is copied, and Decode may keep its argument.
type Codec[T any] struct {
	Encode func(T) ([]byte, error)
	Decode func([]byte) (T, error)
}

// Bytes returns a codec that leaves values unchanged.
func Bytes() Codec[[]byte] { return verbatim[[]byte]() }

// String returns a codec for strings. Like a Go string, a value can contain any bytes.
func String() Codec[string] { return verbatim[string]() }

func verbatim[T string | []byte]() Codec[T] {
	return Codec[T]{
		Encode: func(value T) ([]byte, error) { return []byte(value), nil },
		Decode: func(data []byte) (T, error) { return T(data), nil },
	}
}

// JSON returns a codec that uses [encoding/json], but never rounds an integer beyond 2^53: an
// interface gets it as a [json.Number], and a float that cannot hold it is an error.
func JSON[T any]() Codec[T] {
	return Codec[T]{
		// The pointer lets json find a MarshalJSON method with either kind of receiver.
		Encode: func(value T) ([]byte, error) { return json.Marshal(&value) },
		Decode: unframed(decodeJSON[T]),
	}
}

// Protobuf returns a codec for a generated message, as in Protobuf[*shop.Order](). The package
// registry has the codecs that use a schema registry.
func Protobuf[T proto.Message]() Codec[T] {
	var zero T
	messageType := zero.ProtoReflect().Type()
	return Codec[T]{
		Encode: func(value T) ([]byte, error) { return proto.Marshal(value) },
		Decode: unframed(func(data []byte) (T, error) {
			value := messageType.New().Interface().(T)
			return value, proto.Unmarshal(data, value)
		}),
	}
}

// unframed explains the one likely reason for a zero byte, with which neither format can start.
func unframed[T any](decode func([]byte) (T, error)) func([]byte) (T, error) {
	return func(data []byte) (value T, err error) {
		if len(data) > 0 && data[0] == 0 {
			return value, errors.New("the value starts with a zero byte; if it has a schema ID, use a registry codec")
		}
		return decode(data)
	}
}
