package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"os"
	"time"

	"logcluster.example/clients/go/logcluster"
)

type client struct{ *logcluster.Client }

type input interface {
	Transact(context.Context, ...logcluster.Output) (bool, error)
}

func connect(ctx context.Context, r request) error {
	config := logcluster.Config{Address: r.Address, User: r.User, Password: r.Password, Timeout: r.Timeout.duration()}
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
	case r.Do == "close":
		return nil, c.Close()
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

func open[T any](ctx context.Context, c *logcluster.Client, codec logcluster.Codec[T], r request) error {
	switch r.Do {
	case "producer":
		p, err := logcluster.NewProducer(ctx, c, r.Topic, codec)
		targets.Store(r.ID, producer[T]{p})
		return err
	case "subscribe":
		config := logcluster.SubscribeConfig{
			Topics: []string{r.Topic}, Group: r.Group, Partitions: r.Partitions, MaxUnacknowledged: r.MaxUnacknowledged,
			SkipDeleted: r.SkipDeleted,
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
		targets.Store(r.ID, &subscription[T]{Subscription: s})
		return err
	}
	targets.Store(r.ID, startWorker(c, codec, r))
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
			outcomes = append(outcomes, object{"partition": position.Partition, "offset": position.Offset})
		}
	}
	return outcomes, nil
}

type subscription[T any] struct{ *logcluster.Subscription[T] }

func (s *subscription[T]) perform(ctx context.Context, r request) (any, error) {
	switch r.Do {
	case "close":
		return nil, s.Close()
	case "ack":
		s.Ack()
		return nil, nil
	}
	limit := 1
	if r.Batch {
		limit = 500
	}
	batch, err := s.Next(ctx, limit)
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

type worker[T any] struct {
	started chan job[T] // closed when Work has returned
	stop    context.CancelFunc
	done    chan struct{}
	err     error
}

func startWorker[T any](c *logcluster.Client, codec logcluster.Codec[T], r request) *worker[T] {
	ctx, stop := context.WithCancel(context.Background())
	w := &worker[T]{started: make(chan job[T]), stop: stop, done: make(chan struct{})}
	config := logcluster.WorkConfig{Topic: r.Topic, Group: r.Group, Concurrency: r.Concurrency, Lease: r.Lease.duration()}
	go func() {
		w.err = logcluster.Work(ctx, c, codec, config, func(ctx context.Context, j *logcluster.Job[T]) error {
			result := make(chan error, 1)
			w.started <- job[T]{j, ctx, result}
			return <-result
		})
		close(w.started)
		close(w.done)
	}()
	return w
}

func (w *worker[T]) perform(_ context.Context, r request) (any, error) {
	if r.Do == "close" {
		w.stop()
		<-w.done
		return nil, w.err
	}
	j, ok := <-w.started
	if !ok {
		return nil, w.err
	}
	targets.Store(r.ID, j)
	in := fromRecord(j.Message)
	in["delivery_count"] = j.DeliveryCount
	return in, nil
}

type job[T any] struct {
	*logcluster.Job[T]
	ctx    context.Context
	result chan error
}

func (j job[T]) perform(ctx context.Context, r request) (any, error) {
	switch {
	case r.Do == "lost":
		return errors.Is(context.Cause(j.ctx), logcluster.ErrLeaseExpired), nil
	case r.Do == "finish":
		if r.Fail != nil {
			j.result <- errors.New(*r.Fail)
		}
		close(j.result)
		return nil, nil
	case r.Action == "ack":
		return nil, j.Ack(ctx)
	case r.Action == "retry":
		return nil, j.Retry(ctx, r.Delay.duration())
	case r.Action == "reject":
		return nil, j.Reject(ctx, r.Reason)
	}
	return nil, j.Extend(ctx, r.Delay.duration())
}
