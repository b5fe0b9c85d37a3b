package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	silenceMax = 3 * time.Second // a broker that sends nothing for this long counts as failed
	outageMax  = time.Minute
	backoff    = 100 * time.Millisecond
)

var errNoLeader = errors.New("the partition has no leader")

// An attempt uses one broker until it is done or fails. It calls alive after each successful response of a stream.
type attempt func(ctx context.Context, broker *grpc.ClientConn, alive func()) error

// A cluster finds the leader of a topic's partition 0, and retries. Each goroutine needs its own copy.
type cluster struct {
	addresses []string
	topic     string
}

// onAnyBroker tries the brokers in turn, until work succeeds or fails permanently.
func (c *cluster) onAnyBroker(name string, work attempt) error {
	for turn, lastAlive := 0, time.Now(); ; turn++ {
		broker, err := connect(c.addresses[turn%len(c.addresses)])
		if err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(context.Background())
		watchdog := time.AfterFunc(silenceMax, cancel)
		err = work(ctx, broker, func() {
			watchdog.Reset(silenceMax)
			lastAlive = time.Now()
		})
		watchdog.Stop()
		cancel()
		broker.Close()
		if err == nil || !isRetriable(err) || time.Since(lastAlive) > outageMax {
			return err
		}
		log.Printf("retrying %s: %v", name, err)
		time.Sleep(backoff)
	}
}

// onLeader looks up the leader before each attempt.
func (c *cluster) onLeader(name string, work attempt) error {
	return c.onAnyBroker(name, func(ctx context.Context, broker *grpc.ClientConn, alive func()) error {
		address, err := c.findLeader(ctx, broker)
		if err != nil {
			return err
		}
		leader, err := connect(address)
		if err != nil {
			return err
		}
		defer leader.Close()
		return work(ctx, leader, alive)
	})
}

func (c *cluster) findLeader(ctx context.Context, via *grpc.ClientConn) (string, error) {
	metadata, err := pb.NewMetadataServiceClient(via).GetMetadata(ctx, &pb.GetMetadataRequest{Topics: []string{c.topic}})
	if err != nil {
		return "", err
	}
	if err := errorOf(metadata.Topics[0].Error); err != nil {
		return "", err
	}
	leaderID, leader := metadata.Topics[0].Partitions[0].LeaderId, ""
	c.addresses = nil // Use all brokers from now on: the bootstrap brokers may be the ones that fail.
	for _, broker := range metadata.Brokers {
		address := net.JoinHostPort(broker.Host, fmt.Sprint(broker.GrpcPort))
		if leaderID != nil && *leaderID == broker.BrokerId {
			leader = address
		}
		c.addresses = append(c.addresses, address)
	}
	if leader == "" {
		return "", errNoLeader
	}
	return leader, nil
}

func connect(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// An itemError is the error of one topic or partition in a response.
type itemError struct{ *pb.ErrorDetail }

func (e itemError) Error() string { return e.Name + ": " + e.Message }

func errorOf(detail *pb.ErrorDetail) error {
	if detail == nil {
		return nil
	}
	return itemError{detail}
}

func isRetriable(err error) bool {
	if item, ok := errors.AsType[itemError](err); ok {
		return item.Retriable
	}
	transient := []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.ResourceExhausted}
	return err == errNoLeader || err == io.EOF || slices.Contains(transient, status.Code(err))
}
