// Writes numbered records with ProduceStream while it reads them back with FetchStream. If the leader fails, both
// continue on the new one, and no record is lost, duplicated or reordered. It must be the topic's only producer.
//
//	go run . 127.0.0.1:7070 flights [COUNT]
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	batchRecords    = 5
	batchesInFlight = 5 // the broker recognizes a retry of the last five batches
	heartbeatMs     = 500
)

func main() {
	count, err := 10, error(nil)
	if len(os.Args) == 4 {
		count, err = strconv.Atoi(os.Args[3])
	}
	if len(os.Args) < 3 || len(os.Args) > 4 || err != nil || count < 1 {
		fmt.Fprintln(os.Stderr, "usage: client HOST:PORT[,...] TOPIC [COUNT]")
		os.Exit(2)
	}
	c := cluster{addresses: strings.Split(os.Args[1], ","), topic: os.Args[2]}
	exitOn(createTopic(&c))
	start, err := endOffset(&c)
	exitOn(err)
	var both sync.WaitGroup
	both.Go(func() { exitOn(produce(c, count)) })
	both.Go(func() { exitOn(consume(c, start, count)) })
	both.Wait()
	fmt.Printf("wrote %d records from offset %d on\nread %d records\n", count, start, count)
}

func exitOn(err error) {
	if err != nil {
		log.Fatalf("failed: %v", err)
	}
}

func createTopic(c *cluster) error {
	request := &pb.CreateTopicsRequest{Topics: []*pb.NewTopic{{Name: c.topic, Partitions: 1}}}
	return c.onAnyBroker("create topic", func(ctx context.Context, broker *grpc.ClientConn, _ func()) error {
		response, err := pb.NewAdminServiceClient(broker).CreateTopics(ctx, request)
		if err != nil || response.Topics[0].Error.GetName() == "TopicAlreadyExists" {
			return err
		}
		return errorOf(response.Topics[0].Error)
	})
}

func endOffset(c *cluster) (offset int64, err error) {
	latest := &pb.ListOffsetsPartition_Position{Position: pb.OffsetPosition_OFFSET_POSITION_LATEST}
	request := &pb.ListOffsetsRequest{Partitions: []*pb.ListOffsetsPartition{{Topic: c.topic, Query: latest}}}
	err = c.onLeader("list offsets", func(ctx context.Context, leader *grpc.ClientConn, _ func()) error {
		response, err := pb.NewDataServiceClient(leader).ListOffsets(ctx, request)
		if err != nil {
			return err
		}
		offset = response.Partitions[0].GetOffset()
		return errorOf(response.Partitions[0].Error)
	})
	return offset, err
}

func produce(c cluster, count int) error {
	var producer *pb.InitProducerIdResponse
	err := c.onAnyBroker("init producer", func(ctx context.Context, broker *grpc.ClientConn, _ func()) (err error) {
		producer, err = pb.NewDataServiceClient(broker).InitProducerId(ctx, &pb.InitProducerIdRequest{})
		return err
	})
	if err != nil {
		return err
	}
	acked := 0
	return c.onLeader("produce", func(ctx context.Context, leader *grpc.ClientConn, alive func()) error {
		stream, err := pb.NewDataServiceClient(leader).ProduceStream(ctx)
		if err != nil {
			return err
		}
		// Resend everything unacknowledged. The first batch goes alone, in case the leader does not know the producer.
		for sent, window := acked, 1; acked < count; window = batchesInFlight {
			for ; sent < min(count, acked+window*batchRecords); sent += batchRecords {
				err := stream.Send(batch(c.topic, producer, sent, min(sent+batchRecords, count)))
				if err != nil && err != io.EOF { // After io.EOF, Recv returns the cause.
					return err
				}
			}
			message, err := stream.Recv()
			if err != nil {
				return err
			}
			if err := errorOf(message.Response.Partitions[0].Error); err != nil {
				return err
			}
			acked = min(acked+batchRecords, count)
			fmt.Printf("acknowledged %d records\n", acked)
			alive()
		}
		return stream.CloseSend()
	})
}

// batch returns the same records and sequence on every retry.
func batch(topic string, producer *pb.InitProducerIdResponse, first, end int) *pb.ProduceStreamRequest {
	list := &pb.RecordList{Producer: &pb.ProducerSequence{
		ProducerId:    producer.ProducerId,
		ProducerEpoch: producer.ProducerEpoch,
		BaseSequence:  int32(first),
	}}
	for number := first; number < end; number++ {
		list.Records = append(list.Records, &pb.Record{
			Key:     fmt.Appendf(nil, "key-%d", number),
			Value:   fmt.Appendf(nil, `{"from": "go", "number": %d}`, number),
			Headers: []*pb.Header{{Key: "language", Value: []byte("go")}},
		})
	}
	return &pb.ProduceStreamRequest{Request: &pb.ProduceRequest{
		Acks:       pb.Acks_ACKS_ALL,
		Partitions: []*pb.PartitionProduce{{Topic: topic, Payload: &pb.PartitionProduce_Records{Records: list}}},
	}}
}

func consume(c cluster, offset int64, count int) error {
	read := 0
	return c.onLeader("fetch", func(ctx context.Context, leader *grpc.ClientConn, alive func()) error {
		stream, err := pb.NewDataServiceClient(leader).FetchStream(ctx, &pb.FetchStreamRequest{Request: &pb.FetchRequest{
			MaxWaitMs:  heartbeatMs,
			MinBytes:   1,
			Format:     pb.FetchFormat_FETCH_FORMAT_RECORDS,
			Partitions: []*pb.FetchPartition{{Topic: c.topic, FetchOffset: offset}},
		}})
		if err != nil {
			return err
		}
		for read < count {
			message, err := stream.Recv()
			if err != nil {
				return err
			}
			for _, partition := range message.Response.GetPartitions() {
				if err := errorOf(partition.Error); err != nil {
					return err
				}
				for _, record := range partition.Records {
					if want := fmt.Sprintf("key-%d", read); string(record.Key) != want {
						return fmt.Errorf("offset %d has key %s, not %s", record.Offset, record.Key, want)
					}
					fmt.Printf("%d %s %s\n", record.Offset, record.Key, record.Value)
					read++
				}
				offset = partition.NextOffset
			}
			alive()
		}
		return nil
	})
}
