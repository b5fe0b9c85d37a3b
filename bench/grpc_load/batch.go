package main

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"time"
)

var bigEndian = binary.BigEndian

// encodeBatch returns an uncompressed Kafka v2 batch with one record and no producer.
func encodeBatch(value []byte) []byte {
	record := binary.AppendVarint([]byte{0, 0, 0, 1}, int64(len(value))) // attributes, two deltas, null key
	record = append(append(record, value...), 0)                         // no headers

	batch, now := make([]byte, 61), uint64(time.Now().UnixMilli())
	batch[16] = 2                                    // magic
	bigEndian.PutUint64(batch[27:], now)             // base timestamp
	bigEndian.PutUint64(batch[35:], now)             // maximum timestamp
	copy(batch[43:], bytes.Repeat([]byte{0xff}, 14)) // producer ID, epoch and sequence
	bigEndian.PutUint32(batch[57:], 1)               // record count
	batch = append(binary.AppendVarint(batch, int64(len(record))), record...)
	bigEndian.PutUint32(batch[8:], uint32(len(batch)-12))
	bigEndian.PutUint32(batch[17:], crc32.Checksum(batch[21:], crc32.MakeTable(crc32.Castagnoli)))
	return batch
}

func baseOffsets(batches []byte) (offsets []int64) {
	for ; len(batches) > 0; batches = batches[12+bigEndian.Uint32(batches[8:]):] {
		offsets = append(offsets, int64(bigEndian.Uint64(batches)))
	}
	return offsets
}
