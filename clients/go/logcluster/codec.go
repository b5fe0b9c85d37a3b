package logcluster

import "encoding/json"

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

// JSON returns a codec that uses [encoding/json].
func JSON[T any]() Codec[T] {
	return Codec[T]{
		// The pointer lets json find a MarshalJSON method with either kind of receiver.
		Encode: func(value T) ([]byte, error) { return json.Marshal(&value) },
		Decode: func(data []byte) (value T, err error) {
			err = json.Unmarshal(data, &value)
			return value, err
		},
	}
}
