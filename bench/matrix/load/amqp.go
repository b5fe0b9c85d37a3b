package main

import (
	"log"

	"github.com/rabbitmq/amqp091-go"
)

const prefetch = 100

// amqp uses one durable quorum queue for each name, and persistent messages.
type amqp struct{ connection *amqp091.Connection }

func amqpActions(a access) actions {
	config := amqp091.Config{TLSClientConfig: a.tls()}
	if a.User != "" {
		config.SASL = []amqp091.Authentication{&amqp091.PlainAuth{Username: a.User, Password: a.Password}}
	}
	q := amqp{must(amqp091.DialConfig(a.Addresses[0], config))}
	return actions{
		"create": q.with(q.create), "count": q.with(q.count), "delete": q.with(q.delete),
		"write": q.with(q.write), "call": q.with(q.call), "work": q.with(q.work),
		"transact": func(s *step) { s.concurrently(func(int) { q.with(q.transact)(s) }) },
	}
}

// with gives an action a channel of its own.
func (q amqp) with(action func(*step, *amqp091.Channel)) func(*step) {
	return func(s *step) {
		channel := must(q.connection.Channel())
		action(s, channel)
		check(channel.Close())
	}
}

func (amqp) declare(s *step, channel *amqp091.Channel) amqp091.Queue {
	return must(channel.QueueDeclare(s.Name, true, false, false, false, amqp091.Table{"x-queue-type": "quorum"}))
}

func (q amqp) create(s *step, channel *amqp091.Channel) {
	q.declare(s, channel)
	if s.DelayMs > 0 {
		arguments := amqp091.Table{"x-delayed-type": "direct"}
		check(channel.ExchangeDeclare(s.Name, "x-delayed-message", true, false, false, false, arguments))
		check(channel.QueueBind(s.Name, s.Name, s.Name, false, nil))
	}
}

func (q amqp) count(s *step, channel *amqp091.Channel) { s.add(q.declare(s, channel).Messages) }

func (amqp) delete(s *step, channel *amqp091.Channel) {
	check(channel.ExchangeDelete(s.Name, false, false))
	must(channel.QueueDelete(s.Name, false, false, false))
}

func (amqp) publish(s *step, channel *amqp091.Channel) *amqp091.DeferredConfirmation {
	exchange, message := "", amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: s.value()}
	if s.DelayMs > 0 {
		exchange, message.Headers = s.Name, amqp091.Table{"x-delay": s.DelayMs}
	}
	return must(channel.PublishWithDeferredConfirm(exchange, s.Name, false, false, message))
}

func confirmed(confirmation *amqp091.DeferredConfirmation) {
	if !confirmation.Wait() {
		log.Panic("the queue rejected a message")
	}
}

func (q amqp) write(s *step, channel *amqp091.Channel) {
	check(channel.Confirm(false))
	pipeline(s, func() *amqp091.DeferredConfirmation { return q.publish(s, channel) }, confirmed)
}

func (q amqp) call(s *step, channel *amqp091.Channel) {
	check(channel.Confirm(false))
	s.repeat(func() { confirmed(q.publish(s, channel)) })
}

func (q amqp) transact(s *step, channel *amqp091.Channel) {
	check(channel.Tx())
	s.repeat(func() {
		q.publish(s, channel)
		check(channel.TxCommit())
	})
}

func (amqp) work(s *step, channel *amqp091.Channel) {
	check(channel.Qos(prefetch, 0, false))
	for delivery := range must(channel.Consume(s.Name, s.Name, false, false, false, false, nil)) {
		if check(delivery.Ack(false)); !s.add(1) {
			check(channel.Cancel(s.Name, false)) // otherwise RabbitMQ drops the last acknowledgements
			return
		}
	}
	log.Panic("the server ended the consumer")
}
