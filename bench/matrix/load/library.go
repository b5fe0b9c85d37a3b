package main

import (
	"context"
	"strings"
	"time"

	"logcluster.example/clients/go/logcluster"
)

type library struct{ client *logcluster.Client }

func libraryActions(a access) actions {
	config := logcluster.Config{Address: strings.Join(a.Addresses, ","), TLS: a.tls(), User: a.User, Password: a.Password}
	l := library{must(logcluster.Connect(ctx, config))}
	return actions{"write": l.write, "call": l.call, "transact": l.transact, "read": l.read, "work": l.work}
}

func (library) record(s *step) logcluster.Record[[]byte] {
	return logcluster.Record[[]byte]{Key: s.key(), Value: s.value(), Delay: time.Duration(s.DelayMs) * time.Millisecond}
}

func (l library) write(s *step) {
	producer := must(logcluster.NewProducer(ctx, l.client, s.Name, logcluster.Bytes()))
	s.repeat(func() { producer.Send(ctx, l.record(s)) })
	check(producer.Close())
}

func (l library) call(s *step) {
	producer := must(logcluster.NewProducer(ctx, l.client, s.Name, logcluster.Bytes()))
	s.repeat(func() { must(producer.Send(ctx, l.record(s)).Wait(ctx)) })
	check(producer.Close())
}

func (l library) transact(s *step) {
	s.concurrently(func(int) {
		s.repeat(func() { check(l.client.Transact(ctx, logcluster.To(s.Name, logcluster.Bytes(), l.record(s)))) })
	})
}

func (l library) read(s *step) {
	config, seen := logcluster.SubscribeConfig{Topics: []string{s.Name}, Group: s.Group}, order{}
	subscription := must(logcluster.Subscribe(ctx, l.client, logcluster.Bytes(), config))
	for message, err := range subscription.Messages(ctx) {
		check(err)
		if seen.check(message.Partition, message.Offset); !s.add(1) {
			break
		}
	}
	check(subscription.Close())
}

func (l library) work(s *step) {
	running, stop := context.WithCancel(ctx)
	defer stop()
	handle := func(context.Context, *logcluster.Job[[]byte]) error {
		if !s.add(1) {
			stop()
		}
		return nil
	}
	check(logcluster.Work(running, l.client, logcluster.Bytes(), logcluster.WorkConfig{Topic: s.Name, Group: s.Group}, handle))
}
