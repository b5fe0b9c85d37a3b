package main

import (
	"context"
	"log"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

func startFetchers(data pb.DataServiceClient, partitions []int32) {
	for _, partition := range partitions {
		workers.Go(func() {
			for !stopping.Load() {
				readPartition(data, partition)
			}
		})
	}
}

// readPartition reads from the start to the high watermark, and checks every offset.
func readPartition(data pb.DataServiceClient, partition int32) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	batchSize := len(encodeBatch(make([]byte, *size)))
	position := &pb.FetchPartition{Topic: *topic, Partition: partition, MaxBytes: int32(*batches * batchSize)}
	request := &pb.FetchRequest{MaxWaitMs: 500, MinBytes: 1, Partitions: []*pb.FetchPartition{position}}
	if *payload != "batch" {
		request.Format = pb.FetchFormat_FETCH_FORMAT_RECORDS
	}
	next := func() *pb.FetchResponse { return must(data.Fetch(ctx, request)) }
	if *isStream {
		stream := must(data.FetchStream(ctx, &pb.FetchStreamRequest{Request: request}))
		next = func() *pb.FetchResponse { return must(stream.Recv()).Response }
	}
	for !stopping.Load() {
		since := time.Now()
		for _, fetched := range next().GetPartitions() {
			checkDetail(fetched.Error)
			offsets := baseOffsets(fetched.Batches)
			for _, record := range fetched.Records {
				offsets = append(offsets, record.Offset)
			}
			for _, offset := range offsets {
				if offset != position.FetchOffset {
					log.Fatalf("partition %d returned offset %d instead of %d", partition, offset, position.FetchOffset)
				}
				position.FetchOffset++
			}
			totals[partition].Add(int64(len(offsets)))
			meter.add(len(offsets), since)
			if position.FetchOffset == fetched.HighWatermark {
				return
			}
		}
	}
}
