package logcluster

import (
	"encoding/binary"
	"hash/crc32"
	"math/bits"
)

// A wireRecord is one record of a Kafka v2 record batch.
type wireRecord struct {
	offsetDelta, timestampDelta int64
	key, value                  []byte
	headers                     []Header
}

func varintSize(n int64) int { return (bits.Len64(uint64(n<<1^n>>63)|1) + 6) / 7 }

func fieldSize(length int) int { return varintSize(int64(length)) + length }

func (r *wireRecord) bodySize() int {
	size := 1 + varintSize(r.timestampDelta) + varintSize(r.offsetDelta) +
		fieldSize(len(r.key)) + fieldSize(len(r.value)) + varintSize(int64(len(r.headers)))
	for _, h := range r.headers {
		size += fieldSize(len(h.Key)) + fieldSize(len(h.Value))
	}
	return size
}

func (r *wireRecord) size() int { return fieldSize(r.bodySize()) }

func (r *wireRecord) appendTo(data []byte) []byte {
	data = binary.AppendVarint(data, int64(r.bodySize()))
	data = append(data, 0) // the attributes
	data = binary.AppendVarint(data, r.timestampDelta)
	data = binary.AppendVarint(data, r.offsetDelta)
	data = appendField(appendField(data, r.key), r.value)
	data = binary.AppendVarint(data, int64(len(r.headers)))
	for _, h := range r.headers {
		data = append(binary.AppendVarint(data, int64(len(h.Key))), h.Key...)
		data = appendField(data, h.Value)
	}
	return data
}

func appendField(data, field []byte) []byte {
	if field == nil {
		return binary.AppendVarint(data, -1)
	}
	return append(binary.AppendVarint(data, int64(len(field))), field...)
}

// parse reads the first record of data, and returns its size, or 0 if it is malformed. The record
// then shares the memory of data.
func (r *wireRecord) parse(data []byte) int {
	outer := wireReader{data: data}
	body := outer.field()
	if len(body) == 0 {
		return 0
	}
	in := wireReader{data: body, position: 1}
	r.timestampDelta = in.varint()
	r.offsetDelta = in.varint()
	r.key = in.field()
	r.value = in.field()
	r.headers = nil
	count := in.varint()
	if count < 0 || count > int64(len(body)) {
		return 0
	} else if count > 0 {
		r.headers = make([]Header, count)
	}
	for i := range r.headers {
		key := string(in.field())
		r.headers[i] = Header{key, in.field()}
	}
	if in.malformed {
		return 0
	}
	return outer.position
}

type wireReader struct {
	data      []byte
	position  int
	malformed bool
}

func (w *wireReader) varint() int64 {
	n, size := binary.Varint(w.data[w.position:])
	if size <= 0 {
		w.malformed = true
		return 0
	}
	w.position += size
	return n
}

func (w *wireReader) field() []byte {
	length := w.varint()
	if length < 0 || length > int64(len(w.data)-w.position) {
		w.malformed = w.malformed || length != -1
		return nil
	}
	start := w.position
	w.position += int(length)
	return w.data[start:w.position:w.position] // an append must not overwrite the next field
}

// keyHashes are the topics' partitioners. A key's partition is the remainder of its hash.
var keyHashes = map[string]func([]byte) uint32{"murmur2": murmur2, "crc32": crc32.ChecksumIEEE, "fnv1a": fnv1a}

// murmur2 is the hash of Kafka's Java client.
func murmur2(key []byte) uint32 {
	const seed, multiplier = 0x9747b28c, 0x5bd1e995
	hash := seed ^ uint32(len(key))
	for ; len(key) >= 4; key = key[4:] {
		word := binary.LittleEndian.Uint32(key) * multiplier
		hash = hash*multiplier ^ (word^word>>24)*multiplier
	}
	if len(key) > 0 {
		for i, b := range key {
			hash ^= uint32(b) << (8 * i)
		}
		hash *= multiplier
	}
	hash = (hash ^ hash>>13) * multiplier
	return (hash ^ hash>>15) & 0x7fffffff
}

// fnv1a reads the hash as a signed number and drops its sign, as sarama does.
func fnv1a(key []byte) uint32 {
	hash := uint32(0x811c9dc5)
	for _, b := range key {
		hash = (hash ^ uint32(b)) * 0x01000193
	}
	return min(hash, -hash)
}
