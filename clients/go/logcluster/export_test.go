package logcluster

import pb "logcluster.example/clients/go/logclusterv1"

// These let the tests connect to a broker in memory.
var (
	Dial   = &dial
	Lookup = &lookup
)

// EncodeRecords lets the tests' broker form a batch.
func EncodeRecords(records ...*pb.Record) *pb.EncodedRecords {
	encoded := &pb.EncodedRecords{Count: int32(len(records))}
	for _, r := range records {
		encoded.Data = (&wireRecord{r.Offset, r.GetTimestampMs(), r.Key, r.Value, headersFromProto(r.Headers)}).appendTo(encoded.Data)
	}
	return encoded
}

// DecodeRecords lets the tests' broker read a batch.
func DecodeRecords(encoded *pb.EncodedRecords) (records []*pb.Record) {
	for r, data := (wireRecord{}), encoded.Data; len(data) > 0; {
		data = data[r.parse(data):]
		records = append(records, &pb.Record{
			Offset: r.offsetDelta, TimestampMs: new(encoded.GetBaseTimestampMs() + r.timestampDelta),
			Key: r.key, Value: r.value, Headers: headersToProto(r.headers),
		})
	}
	return records
}
