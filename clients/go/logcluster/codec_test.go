package logcluster_test

import (
	"encoding/json"
	"math"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"logcluster.example/clients/go/logcluster"
)

func expectJSON[T any](t *testing.T, text string, want T) {
	t.Helper()
	if got, err := logcluster.JSON[T]().Decode([]byte(text)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %#v, %v; want %#v", text, got, err, want)
	}
}

func expectUndecodable[T any](t *testing.T, codec logcluster.Codec[T], data, reason string) {
	t.Helper()
	if got, err := codec.Decode([]byte(data)); err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("%q: got %v, %v; want an error with %q", data, got, err, reason)
	}
}

func TestJSONKeepsLargeIntegers(t *testing.T) {
	type inner struct{ Any any }
	type outer struct {
		inner
		ID    uint64
		Float float64
		Exact json.Number
		Map   map[string]inner
		Next  *outer
	}
	large := json.Number("9007199254740993")
	expectJSON[any](t, `9007199254740993`, large)
	expectJSON[any](t, `{"a":[9007199254740993,9007199254740991,1e300,null]}`,
		map[string]any{"a": []any{large, float64(1<<53 - 1), 1e300, nil}})
	expectJSON(t, `{"Any":1,"ID":18446744073709551615,"Float":1.8446744073709552e19,"Exact":2,
		"Map":{"a":{"Any":3}},"Next":{"Any":9007199254740993}}`,
		outer{inner{1.0}, math.MaxUint64, 1 << 64, "2", map[string]inner{"a": {3.0}}, &outer{inner: inner{large}}})
	expectJSON(t, `[1152921504606846976,1152921504606847000]`, []float64{1 << 60, 1 << 60})

	expectUndecodable(t, logcluster.JSON[outer](), `{"ID":9007199254740992,"Float":9007199254740993}`, "would round")
	expectUndecodable(t, logcluster.JSON[map[string]float32](), `{"a":-9007199254740993}`, "would round")
	expectUndecodable(t, logcluster.JSON[int32](), `9007199254740993`, "int32")
	expectUndecodable(t, logcluster.JSON[any](), `[9007199254740993,1e999]`, "out of range")
	expectUndecodable(t, logcluster.JSON[any](), `9007199254740993 1`, "after top-level value")
}

func TestPlainProtobuf(t *testing.T) {
	codec := logcluster.Protobuf[*wrapperspb.Int64Value]()
	data, _ := codec.Encode(wrapperspb.Int64(math.MinInt64))
	if got, err := codec.Decode(data); err != nil || got.Value != math.MinInt64 {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestPlainCodecsRefuseFramedValues(t *testing.T) {
	expectUndecodable(t, logcluster.JSON[int](), "\x00\x00\x00\x00\x071", "registry codec")
	expectUndecodable(t, logcluster.Protobuf[*wrapperspb.Int64Value](), "\x00\x00\x00\x00\x07\x00", "registry codec")
}
