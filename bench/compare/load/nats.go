package main

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

const natsWindow = 8192

type natsStream struct {
	target
	leader  jetstream.JetStream
	pending chan jetstream.PubAckFuture
}

func openNats(t target) driver {
	nodes := map[string]jetstream.JetStream{}
	var node jetstream.JetStream
	for _, address := range t.addresses {
		connection := must(nats.Connect(address))
		node = must(jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(2*natsWindow)))
		nodes[connection.ConnectedServerName()] = node
	}
	n := &natsStream{target: t, pending: make(chan jetstream.PubAckFuture, natsWindow)}
	retry(func() error {
		// A cluster without a leader does not answer.
		attempt, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		stream, err := node.CreateStream(attempt, jetstream.StreamConfig{
			Name: t.name, Replicas: replicas, Storage: jetstream.FileStorage, AllowBatchPublish: true,
		})
		if err != nil {
			return err
		}
		cluster := stream.CachedInfo().Cluster
		if n.leader = nodes[cluster.Leader]; n.leader == nil {
			return errors.New("the stream has no leader")
		}
		return replicated(1 + len(cluster.Replicas))
	})
	go func() {
		for future := range n.pending {
			select {
			case <-future.Ok():
				t.acknowledged(1)
			case err := <-future.Err():
				check(err)
			}
		}
	}()
	return n
}

func (n *natsStream) window(int) int { return natsWindow }

func (n *natsStream) send(value []byte) { n.pending <- must(n.leader.PublishAsync(n.name, value)) }

// bulk uses fast batch publishing, in which one acknowledgement covers many records.
func (n *natsStream) bulk() (func([]byte), func()) {
	// Acknowledgements are seen only while sending, so this limit must be below the window.
	flow := jetstreamext.FastPublishFlowControl{Flow: natsWindow / 8, MaxOutstandingAcks: 7, AckTimeout: patience}
	publisher := must(jetstreamext.NewFastPublisher(n.leader, flow))
	var reported uint64
	report := func(sequence uint64) {
		if sequence > reported {
			n.acknowledged(int(sequence - reported))
			reported = sequence
		}
	}
	return func(value []byte) { report(must(publisher.Add(n.name, value)).AckSequence) },
		func() { report(uint64(must(publisher.Close(ctx)).BatchSize)) }
}

func (n *natsStream) count() int64 {
	return int64(must(n.leader.Stream(ctx, n.name)).CachedInfo().State.Msgs)
}

func (n *natsStream) delete() { check(n.leader.DeleteStream(ctx, n.name)) }
