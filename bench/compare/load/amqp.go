package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"
)

const (
	prefetch = 100
	// Callers wait for consumers that are this far behind, so that starving them does not raise the rate.
	unconsumedMax = 1000
)

// queues drives the durable queues of both RabbitMQ and logcluster. Callers share one connection per node, and have a
// channel each, because the client reports a channel's confirms in order.
type queues struct {
	target
	names               []string
	nodes               []*amqp091.Connection
	admins              []*amqp091.Channel
	callers             map[int]func([]byte)
	unconsumed          chan struct{}
	confirmed, consumed atomic.Int64
}

func dial(urls []string) (nodes []*amqp091.Connection) {
	for _, url := range urls {
		nodes = append(nodes, must(amqp091.Dial(url)))
	}
	return nodes
}

func inTurn[T any](choices []T, number int) T { return choices[number%len(choices)] }

func openQueues(t target) driver {
	q := &queues{target: t, nodes: dial(t.addresses), callers: map[int]func([]byte){}}
	for _, node := range q.nodes {
		q.admins = append(q.admins, must(node.Channel()))
	}
	// In RabbitMQ, the node that receives the declaration becomes the leader.
	for number := range t.logs {
		q.names = append(q.names, declare(inTurn(q.admins, number), fmt.Sprint(t.name, "-", number)).Name)
	}
	if t.consume {
		q.unconsumed = make(chan struct{}, unconsumedMax)
		nodes := dial(t.addresses)
		for number, name := range q.names {
			// A third of the consumers are on their queue's leader, as behind a load balancer.
			channel := must(inTurn(nodes, number/len(nodes)).Channel())
			check(channel.Qos(prefetch, 0, false))
			go q.acknowledge(must(channel.Consume(name, "", false, false, false, false, nil)))
		}
	}
	return q
}

func (q *queues) acknowledge(deliveries <-chan amqp091.Delivery) {
	for delivery := range deliveries {
		check(delivery.Ack(false))
		q.consumed.Add(1)
		<-q.unconsumed
	}
}

func (q *queues) caller(number int) func([]byte) {
	if q.callers[number] == nil {
		q.callers[number] = q.newCaller(must(inTurn(q.nodes, number).Channel()))
	}
	return q.callers[number]
}

func (q *queues) newCaller(channel *amqp091.Channel) func([]byte) {
	check(channel.Confirm(false))
	// RabbitMQ registers a channel with each queue on first use. Visiting all queues first lets a warm-up cover that.
	unvisited := rand.Perm(q.logs)
	return func(value []byte) {
		queue := rand.IntN(q.logs)
		if len(unvisited) > 0 {
			queue, unvisited = unvisited[0], unvisited[1:]
		}
		if q.consume {
			q.unconsumed <- struct{}{}
		}
		message := amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: value}
		if !must(channel.PublishWithDeferredConfirm("", q.names[queue], false, false, message)).Wait() {
			log.Panic("the queue rejected a message")
		}
		q.confirmed.Add(1)
	}
}

func (q *queues) arrived() (messages int64) {
	if q.consume {
		return q.consumed.Load()
	}
	for number, name := range q.names {
		messages += int64(declare(inTurn(q.admins, number), name).Messages)
	}
	return messages
}

// count waits for the consumers, and for queue lengths that a server reports late.
func (q *queues) count() int64 {
	for deadline := time.Now().Add(patience / 2); ; time.Sleep(20 * time.Millisecond) {
		if found := q.arrived(); found >= q.confirmed.Load() || time.Now().After(deadline) {
			return found
		}
	}
}

func (q *queues) delete() {
	for number, name := range q.names {
		must(inTurn(q.admins, number).QueueDelete(name, false, false, false))
	}
}
