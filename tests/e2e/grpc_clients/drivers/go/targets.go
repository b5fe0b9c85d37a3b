package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"os"
	"sync"
	"time"

	"logcluster.example/clients/go/logcluster"
)

type client struct{ *logcluster.Client }

type input interface {
	Transact(context.Context, ...logcluster.Output) (bool, error)
}

func connect(ctx context.Context, r request) error {
	config := logcluster.Config{
		Address: r.Address, User: r.User, Password: r.Password, PasswordFile: r.PasswordFile,
		ClientID: r.ClientID, Timeout: r.Timeout.duration(),
	}
	if r.CAFile != "" {
		pem, err := os.ReadFile(r.CAFile)
		check(err)
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(pem)
	}
	c, err := logcluster.Connect(ctx, config)
	targets.Store(r.ID, client{c})
	return err
}

func (c client) perform(ctx context.Context, r request) (any, error) {
	switch {
	case r.Do == "close" && r.Deadline != nil:
		ctx, cancel := context.WithTimeout(ctx, r.Deadline.duration())
		defer cancel()
		return nil, c.Shutdown(ctx)
	case r.Do == "close":
		return nil, c.Close()
	case r.Do == "create_topic":
		config := logcluster.TopicConfig{Name: r.Name, Partitions: partitionsOf[int32](r), Config: r.Config, ExistOK: r.ExistOK}
		return fromTopic(c.CreateTopic(ctx, config))
	case r.Do == "describe_topic":
		return fromTopic(c.DescribeTopic(ctx, r.Name))
	case r.Do == "lag":
		lags, err := c.Lag(ctx, r.Group)
		described := []object{}
		for _, l := range lags {
			described = append(described, object{"topic": l.Topic, "partition": l.Partition, "end_offset": l.EndOffset, "lag": l.Lag})
		}
		return described, err
	case r.Do == "transact":
		var outputs []logcluster.Output
		for _, o := range r.Outputs {
			outputs = append(outputs, logcluster.To(o.Topic, logcluster.Bytes(), toRecord[[]byte](o)))
		}
		if len(r.Inputs) == 0 {
			return true, c.Transact(ctx, outputs...)
		}
		t, _ := targets.Load(r.Inputs[0])
		return t.(input).Transact(ctx, outputs...)
	case r.Codec == "string":
		return nil, open(ctx, c.Client, logcluster.String(), r)
	case r.Codec == "json":
		return nil, open(ctx, c.Client, logcluster.JSON[json.RawMessage](), r)
	}
	return nil, open(ctx, c.Client, logcluster.Bytes(), r)
}

func fromTopic(topic logcluster.TopicInfo, err error) (any, error) {
	var partitions []object
	for _, p := range topic.Partitions {
		described := object{"partition": p.Partition, "leader": p.Leader, "replicas": p.Replicas, "in_sync": p.InSync}
		if p.Leader < 0 {
			described["leader"] = nil
		}
		partitions = append(partitions, described)
	}
	return object{"name": topic.Name, "config": topic.Config, "partitions": partitions}, err
}

func open[T any](ctx context.Context, c *logcluster.Client, codec logcluster.Codec[T], r request) error {
	switch r.Do {
	case "producer":
		p, err := logcluster.NewProducer(ctx, c, r.Topic, codec)
		targets.Store(r.ID, producer[T]{p})
		return err
	case "subscribe":
		config := logcluster.SubscribeConfig{
			Topics: []string{r.Topic}, Group: r.Group, Partitions: partitionsOf[[]int32](r),
			MaxUnacknowledged: r.MaxUnacknowledged, SkipDeleted: r.SkipDeleted, ManualAck: r.ManualAck,
		}
		switch {
		case r.Latest:
			config.Start = logcluster.FromLatest()
		case r.Offset != nil:
			config.Start = logcluster.FromOffset(*r.Offset)
		case r.Timestamp != nil:
			config.Start = logcluster.FromTime(time.UnixMilli(*r.Timestamp))
		}
		s, err := logcluster.Subscribe(ctx, c, codec, config)
		targets.Store(r.ID, &subscription[T]{Subscription: s, isManual: r.ManualAck})
		return err
	}
	config := logcluster.WorkConfig{
		Topic: r.Topic, Group: r.Group, Concurrency: r.Concurrency, Lease: r.Lease.duration(), TimeLimit: r.TimeLimit.duration(),
	}
	startPool(r, func(ctx context.Context, p *pool) error {
		return logcluster.Work(ctx, c, codec, config, func(ctx context.Context, j *logcluster.Job[T]) error {
			in, t := fromRecord(j.Message), newTask(ctx)
			in["delivery_count"] = j.DeliveryCount
			p.started <- started{in, job[T]{t, j}}
			return <-t.result
		})
	})
	return nil
}

type producer[T any] struct{ *logcluster.Producer[T] }

func (p producer[T]) perform(ctx context.Context, r request) (any, error) {
	switch r.Do {
	case "close":
		return nil, p.Close()
	case "flush":
		return nil, p.Flush(ctx)
	}
	var results []*logcluster.Result
	for _, o := range r.Records {
		results = append(results, p.Send(ctx, toRecord[T](o)))
	}
	if r.Wait != nil && !*r.Wait {
		return nil, nil
	}
	outcomes := []object{}
	for _, result := range results {
		if position, err := result.Wait(ctx); err != nil {
			outcomes = append(outcomes, object{"error": fromError(err)})
		} else {
			outcomes = append(outcomes, object{"partition": position.Partition, "offset": position.Offset, "duplicate": result.Duplicate()})
		}
	}
	return outcomes, nil
}

type subscription[T any] struct {
	*logcluster.Subscription[T]
	isManual       bool
	unacknowledged sync.Map // messages by their position
}

func (s *subscription[T]) perform(ctx context.Context, r request) (any, error) {
	switch r.Do {
	case "close":
		return nil, s.Close()
	case "ack":
		if r.Offset == nil {
			s.Ack()
		} else if message, ok := s.unacknowledged.LoadAndDelete(logcluster.Position{Partition: *r.Partition, Offset: *r.Offset}); ok {
			message.(logcluster.Message[T]).Ack()
		}
		return nil, nil
	case "process":
		config := logcluster.ProcessConfig[T]{Concurrency: r.Concurrency, TimeLimit: r.TimeLimit.duration()}
		if r.Retry {
			config.Retry = func(logcluster.Message[T], error, int) bool { return true }
		}
		startPool(r, func(ctx context.Context, p *pool) error {
			return s.Process(ctx, config, func(ctx context.Context, message logcluster.Message[T]) error {
				t := newTask(ctx)
				p.started <- started{fromRecord(message), t}
				return <-t.result
			})
		})
		return nil, nil
	}
	limit := 1
	if r.Batch {
		limit = 500
	}
	batch, err := s.Next(ctx, limit)
	if !s.isManual {
		s.unacknowledged.Clear()
	}
	for _, message := range batch {
		s.unacknowledged.Store(message.Position, message)
	}
	if errors.Is(err, logcluster.ErrClosed) {
		return nil, nil
	} else if errors.Is(err, logcluster.ErrUndecodableRecord) {
		return nil, undecodable{err, batch[0].Position}
	}
	var records []object
	for _, message := range batch {
		records = append(records, fromRecord(message))
	}
	return records, err
}
