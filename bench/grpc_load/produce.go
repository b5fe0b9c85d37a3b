package main

import (
	"context"
	"crypto/rand"
	"log"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

// The broker recognizes a retry of this many batches per partition.
const idempotentBatchesMax = 5

func startProducers(data pb.DataServiceClient, partitions []int32) {
	if *isStream {
		workers.Go(func() { produceStream(data, partitions) })
		return
	}
	for range *inFlight {
		workers.Go(func() {
			for next := requests(partitions, *batches, nil); !stopping.Load(); {
				sent := time.Now()
				countAcks(must(data.Produce(context.Background(), next())), sent)
			}
		})
	}
}

func produceStream(data pb.DataServiceClient, partitions []int32) {
	var producer *pb.InitProducerIdResponse
	count, window := *batches, *inFlight
	if *payload == "idempotent" {
		producer = must(data.InitProducerId(context.Background(), &pb.InitProducerIdRequest{}))
		limit := idempotentBatchesMax * len(partitions)
		count = min(count, limit)
		window = min(window, limit/count)
	}
	stream := must(data.ProduceStream(context.Background()))
	slots, sendTimes := make(chan struct{}, window), make(chan time.Time, window)
	go func() {
		defer close(sendTimes)
		for next := requests(partitions, count, producer); !stopping.Load(); {
			slots <- struct{}{}
			sendTimes <- time.Now()
			if stream.Send(&pb.ProduceStreamRequest{Request: next()}) != nil {
				return // Recv reports the cause.
			}
		}
		check(stream.CloseSend())
	}()
	for sent := range sendTimes {
		countAcks(must(stream.Recv()).Response, sent)
		<-slots
	}
}

// requests returns a source of requests with count batches each, which go to the partitions in turn.
func requests(partitions []int32, count int, producer *pb.InitProducerIdResponse) func() *pb.ProduceRequest {
	value := make([]byte, *size)
	rand.Read(value)
	batch, records, number := encodeBatch(value), []*pb.Record{{Value: value}}, 0
	return func() *pb.ProduceRequest {
		request := &pb.ProduceRequest{Acks: pb.Acks_ACKS_ALL}
		for range count {
			entry := &pb.PartitionProduce{Topic: *topic, Partition: partitions[number%len(partitions)]}
			if *payload == "batch" {
				entry.Payload = &pb.PartitionProduce_Batch{Batch: batch}
			} else {
				entry.Payload = &pb.PartitionProduce_Records{Records: &pb.RecordList{Records: records}}
			}
			if producer != nil {
				entry.GetRecords().Producer = &pb.ProducerSequence{
					ProducerId:    producer.ProducerId,
					ProducerEpoch: producer.ProducerEpoch,
					BaseSequence:  int32(number / len(partitions)),
				}
			}
			request.Partitions = append(request.Partitions, entry)
			number++
		}
		return request
	}
}

func countAcks(response *pb.ProduceResponse, sent time.Time) {
	for _, ack := range response.Partitions {
		checkDetail(ack.Error)
		// Concurrent unary calls have no order.
		if want := totals[ack.Partition].Add(1) - 1; *isStream && ack.BaseOffset != want {
			log.Fatalf("partition %d acknowledged offset %d instead of %d", ack.Partition, ack.BaseOffset, want)
		}
	}
	meter.add(len(response.Partitions), sent)
}
