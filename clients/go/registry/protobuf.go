package registry

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"logcluster.example/clients/go/logcluster"
)

// Registries know these files, so they are not registered as references.
var builtIn = regexp.MustCompile(`^(google/protobuf|google/type|confluent)/`)

// Protobuf returns a codec for a generated message, as in Protobuf[*shop.Order]. The schema is the
// message's file. Each import is a reference, in a subject that is named after its path.
func Protobuf[T proto.Message](ctx context.Context, client *Client, options Options) (codec logcluster.Codec[T], err error) {
	if options, err = options.withSubject(); err != nil {
		return codec, err
	}
	message, encode := descriptorOf[T](), refuseToWrite[T]
	if options.Mode != ReadOnly {
		own, err := client.identifyFile(ctx, message.ParentFile(), options, map[string]reference{})
		if err != nil {
			return codec, err
		}
		encode = framed(ownPosition(message).appendTo(prefixOf(own.ID)), logcluster.Protobuf[T]())
	}
	known, err := client.positions(ctx, options.Subject, message)
	if err != nil {
		return codec, err
	}
	return logcluster.Codec[T]{Encode: encode, Decode: decoder[T](known)}, nil
}

// ProtobufReader returns a codec that reads framed Protobuf without a registry. The message must
// have the same position in the writer's file.
func ProtobufReader[T proto.Message]() logcluster.Codec[T] {
	return logcluster.Codec[T]{Encode: refuseToWrite[T], Decode: decoder[T](nil)}
}

// decoder checks the position, because Protobuf would parse most other messages without an error.
func decoder[T proto.Message](known map[int32]position) func([]byte) (T, error) {
	plain, message := logcluster.Protobuf[T](), descriptorOf[T]()
	own := ownPosition(message)
	return func(data []byte) (value T, err error) {
		id, data, err := cutID(data)
		if err != nil {
			return value, err
		}
		written, data, err := cutPosition(data)
		if err != nil {
			return value, err
		}
		expected, advice := own, "; if the message has moved in its file, make the codec again, with the registry"
		if inSchema, ok := known[id]; ok {
			expected, advice = inSchema, ""
		}
		if !slices.Equal(written, expected) {
			return value, fmt.Errorf("the value is message %v of schema %d, not %s%s", written, id, message.FullName(), advice)
		}
		return plain.Decode(data)
	}
}

func (c *Client) identifyFile(
	ctx context.Context, file protoreflect.FileDescriptor, options Options, known map[string]reference,
) (version, error) {
	descriptor, err := proto.Marshal(protodesc.ToFileDescriptorProto(file))
	if err != nil {
		return version{}, err
	}
	s := schema{Type: "PROTOBUF", Text: base64.StdEncoding.EncodeToString(descriptor)}
	for i := range file.Imports().Len() {
		imported := file.Imports().Get(i)
		path := imported.Path()
		if builtIn.MatchString(path) {
			continue
		}
		if imported.IsPlaceholder() {
			return version{}, failure(logcluster.ErrInvalidConfig, "%s imports %s, which was not generated under that path", file.Path(), path)
		}
		if _, ok := known[path]; !ok {
			found, err := c.identifyFile(ctx, imported, Options{Subject: path, Mode: options.Mode}, known)
			if err != nil {
				return found, err
			}
			known[path] = reference{path, path, found.Number}
		}
		s.References = append(s.References, known[path])
	}
	return c.identify(ctx, s, options)
}

// positions returns the message's position in each schema of a subject, or nil if one lacks it.
func (c *Client) positions(ctx context.Context, subject string, message protoreflect.MessageDescriptor) (map[int32]position, error) {
	// A reader may start before the first writer, and a version may be deleted meanwhile.
	var numbers []int
	if err := c.request(ctx, subject, "/versions?deleted=true", nil, &numbers); err != nil && !errors.Is(err, ErrSchemaNotFound) {
		return nil, err
	}
	known := map[int32]position{}
	for _, number := range numbers {
		var found version
		err := c.request(ctx, subject, fmt.Sprintf("/versions/%d?deleted=true&format=serialized", number), nil, &found)
		if errors.Is(err, ErrSchemaNotFound) {
			continue
		} else if err != nil {
			return nil, err
		}
		var file descriptorpb.FileDescriptorProto
		if found.Type == "PROTOBUF" {
			descriptor, err := base64.StdEncoding.DecodeString(found.Text)
			if err != nil || proto.Unmarshal(descriptor, &file) != nil {
				return nil, failure(ErrRefused, "subject %s: the registry does not support format=serialized", subject)
			}
		}
		known[found.ID] = positionIn(&file, message)
	}
	return known, nil
}

// positionIn ignores the package, which may change between versions.
func positionIn(file *descriptorpb.FileDescriptorProto, message protoreflect.MessageDescriptor) (found position) {
	messages := file.MessageType
	for name := range strings.SplitSeq(strings.TrimPrefix(string(message.FullName()), string(message.ParentFile().Package())+"."), ".") {
		index := slices.IndexFunc(messages, func(m *descriptorpb.DescriptorProto) bool { return m.GetName() == name })
		if index < 0 {
			return nil
		}
		found, messages = append(found, int64(index)), messages[index].NestedType
	}
	return found
}

func ownPosition(message protoreflect.MessageDescriptor) position {
	return positionIn(protodesc.ToFileDescriptorProto(message.ParentFile()), message)
}

func descriptorOf[T proto.Message]() protoreflect.MessageDescriptor {
	var zero T
	return zero.ProtoReflect().Descriptor()
}
