package logcluster

import (
	"bytes"
	"encoding/json"
	"os"
	"reflect"
	"testing"
)

func TestVectors(t *testing.T) {
	var vectors struct {
		Counts       []uint32 `json:"partition_counts"`
		Partitioners map[string][]struct {
			Key        []byte
			Partitions []uint32
		}
		Batches []struct {
			Name    string
			Data    []byte
			Records []struct {
				Offset     int64 `json:"offset_delta"`
				Timestamp  int64 `json:"timestamp_delta_ms"`
				Key, Value []byte
				Headers    []Header
			}
		}
	}
	content, err := os.ReadFile("../../testdata/vectors.json")
	if err != nil || json.Unmarshal(content, &vectors) != nil || len(vectors.Partitioners) != len(keyHashes) || vectors.Batches == nil {
		t.Fatal("cannot read the vectors:", err)
	}
	for name, cases := range vectors.Partitioners {
		for _, c := range cases {
			for i, count := range vectors.Counts {
				if got := keyHashes[name](c.Key) % count; got != c.Partitions[i] {
					t.Errorf("%s of %q among %d: got %d, want %d", name, c.Key, count, got, c.Partitions[i])
				}
			}
		}
	}
	for _, batch := range vectors.Batches {
		data := batch.Data
		for i, r := range batch.Records {
			want := wireRecord{r.Offset, r.Timestamp, r.Key, r.Value, append([]Header(nil), r.Headers...)}
			var got wireRecord
			size := got.parse(data)
			if !reflect.DeepEqual(got, want) || size != want.size() || !bytes.Equal(want.appendTo(nil), data[:size]) {
				t.Fatalf("%s, record %d: got %v, want %v", batch.Name, i, got, want)
			}
			data = data[size:]
		}
	}
}

func TestMalformedRecordsAreRefused(t *testing.T) {
	data := (&wireRecord{key: []byte("key"), headers: []Header{{"a", []byte("b")}}}).appendTo(nil)
	for length := range len(data) {
		shortened := bytes.Clone(data)
		shortened[0] = byte(2 * max(length-1, 0))
		if new(wireRecord).parse(data[:length]) != 0 || new(wireRecord).parse(shortened) != 0 {
			t.Errorf("accepted %d of %d bytes", length, len(data))
		}
	}
}
