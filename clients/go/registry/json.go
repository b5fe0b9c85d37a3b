package registry

import (
	"context"
	"errors"

	"logcluster.example/clients/go/logcluster"
)

// JSON returns a codec that converts values like [logcluster.JSON]. It does not validate them
// against the JSON Schema in text. An empty text stands for the subject's latest schema.
func JSON[T any](ctx context.Context, client *Client, text string, options Options) (codec logcluster.Codec[T], err error) {
	if options, err = options.withSubject(); err != nil {
		return codec, err
	}
	var own version
	switch {
	case options.Mode == ReadOnly:
		return JSONReader[T](), nil
	case text == "":
		err = client.request(ctx, options.Subject, "/versions/latest", nil, &own)
	default:
		own, err = client.identify(ctx, schema{Type: "JSON", Text: text}, options)
	}
	if err != nil {
		return codec, err
	}
	if own.Type != "JSON" {
		return codec, failure(ErrIncompatibleSchema, "subject %s: the latest version is not a JSON Schema", options.Subject)
	}
	codec = JSONReader[T]()
	codec.Encode = framed(prefixOf(own.ID), logcluster.JSON[T]())
	return codec, nil
}

// JSONReader returns a codec that reads framed JSON without a registry.
func JSONReader[T any]() logcluster.Codec[T] {
	plain := logcluster.JSON[T]()
	return logcluster.Codec[T]{Encode: refuseToWrite[T], Decode: func(data []byte) (value T, err error) {
		if _, data, err = cutID(data); err != nil {
			return value, err
		}
		if len(data) > 0 && data[0] == 0 {
			return value, errors.New("the value has a schema ID, but is not JSON")
		}
		return plain.Decode(data)
	}}
}
