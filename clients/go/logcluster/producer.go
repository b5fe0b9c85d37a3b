package logcluster

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	firstRequestBytes = 3 << 20
	recordOverhead    = 256 // the memory of a buffered record besides its data
)

// A Producer writes to one topic. It is safe for concurrent use. Records that are sent while a
// request is in flight share the next one.
type Producer[T any] struct {
	client *Client
	topic  string
	codec  Codec[T]
	close  func() error
	sender sync.WaitGroup

	// Owned by the sender goroutine.
	token     []byte
	abandoned bool // the token must be exchanged before the next request
	maxBytes  int  // of the next request, as the broker advises
	notBefore time.Time

	mu       monitor
	queue    []*Result // unconfirmed, including those in flight
	buffered int       // their bytes
	closed   bool
	failed   int
	reported int   // how many of the failed records Flush has reported
	failure  error // why the others have failed
}

// A Result is the future outcome of [Producer.Send].
type Result struct {
	mu       *monitor
	record   *pb.OutgoingRecord // nil once the outcome is known
	size     int
	position Position
	err      error
}

// Wait returns the record's position once all in-sync replicas have it. If ctx ends first, the
// record is still sent, and Wait can be called again.
func (r *Result) Wait(ctx context.Context) (Position, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.mu.await(ctx, r.done); err != nil {
		return Position{}, err
	}
	return r.position, r.err
}

func (r *Result) done() bool { return r.record == nil }

// NewProducer opens a producer for an existing topic. The context applies only to this call.
func NewProducer[T any](ctx context.Context, client *Client, topic string, codec Codec[T]) (*Producer[T], error) {
	if codec.Encode == nil {
		return nil, refusal(ErrInvalidConfig, "the codec has no Encode function")
	}
	p := &Producer[T]{client: client, topic: topic, codec: codec}
	if err := p.open(ctx); err != nil {
		return nil, err
	}
	p.close = sync.OnceValue(func() error {
		defer client.unregister(stageWriters, p)
		p.mu.update(func() { p.closed = true })
		defer p.sender.Wait()
		return p.Flush(context.Background())
	})
	p.sender.Go(p.run)
	if err := client.register(stageWriters, p, p.close); err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

// Send copies a record into the buffer. It blocks only while the buffer is full, and ctx applies
// only to that wait. Each partition stores its records in the order of the calls.
//
// The result may be ignored, because [Producer.Flush] and [Producer.Close] also report failures.
func (p *Producer[T]) Send(ctx context.Context, record Record[T]) *Result {
	encoded, size, err := p.codec.encode(record)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		err = p.mu.await(ctx, func() bool { return p.closed || p.buffered < p.client.config.BufferBytes })
	}
	if err == nil && p.closed {
		err = refusal(ErrClosed, "the producer is closed")
	}
	if err != nil {
		p.noteFailure(err)
		return &Result{mu: &p.mu, err: err}
	}
	result := &Result{mu: &p.mu, record: encoded, size: size}
	p.buffered += size + recordOverhead
	if p.queue = append(p.queue, result); len(p.queue) == 1 {
		p.mu.broadcast()
	}
	return result
}

// Flush waits for the records sent so far. It returns an error if any record has failed since the
// previous Flush. That error is definite only if none of the failed records can have been stored.
func (p *Producer[T]) Flush(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	reported := p.reported // read first, so that concurrent calls all report a failure
	if n := len(p.queue); n > 0 {
		if err := p.mu.await(ctx, p.queue[n-1].done); err != nil {
			return err
		}
	}
	if p.reported = p.failed; p.failed > reported {
		return fmt.Errorf("%d of the records for %s failed: %w", p.failed-reported, p.topic, p.failure)
	}
	return nil
}

// Close refuses further records, and flushes. To limit the wait, use [Client.Shutdown].
func (p *Producer[T]) Close() error { return p.close() }

func (p *Producer[T]) noteFailure(err error) {
	if p.failed == p.reported || isDefinite(p.failure) && !isDefinite(err) {
		p.failure = err
	}
	p.failed++
}

func (p *Producer[T]) open(ctx context.Context) error {
	request, response := &pb.OpenProducerRequest{Topic: p.topic, AbandonedToken: p.token}, &pb.OpenProducerResponse{}
	r := p.client.retrier(p.client.config.Timeout)
	if err := r.call(ctx, pb.MessagingService_OpenProducer_FullMethodName, request, response); err != nil {
		return unsent(err)
	}
	p.token, p.abandoned = response.Token, false
	return nil
}

func (p *Producer[T]) run() {
	for {
		p.mu.Lock()
		p.mu.until(func() bool { return len(p.queue) > 0 || p.closed })
		waiting := p.queue
		p.mu.Unlock()
		if len(waiting) == 0 {
			return
		}
		finished := waiting[:p.deliver(waiting)]
		p.mu.update(func() {
			for _, result := range finished {
				result.record = nil
				p.buffered -= result.size + recordOverhead
				if result.err != nil {
					p.noteFailure(result.err)
				}
			}
			clear(p.queue[:len(finished)])
			p.queue = p.queue[len(finished):]
		})
	}
}

// deliver sets the outcomes of the first waiting records, and returns their number.
func (p *Producer[T]) deliver(waiting []*Result) int {
	records := make([]*pb.OutgoingRecord, 0, min(len(waiting), maxRequestRecords))
	size := 0
	for _, result := range waiting[:cap(records)] {
		if size += result.size; size > cmp.Or(p.maxBytes, firstRequestBytes) && len(records) > 0 {
			break
		}
		records = append(records, result.record)
	}
	n, err := p.send(p.client.ctx, records, waiting)
	if err == nil {
		return n
	}
	p.abandoned = true
	for _, result := range waiting[:len(records)] {
		result.err = err
	}
	if e, ok := err.(*Error); !ok || !e.Retriable {
		return len(records)
	}
	// The others have waited for the whole timeout too.
	err = unsent(err)
	for _, result := range waiting[len(records):] {
		result.err = err
	}
	return len(waiting)
}

// send repeats a request until the broker has decided on at least one record.
func (p *Producer[T]) send(ctx context.Context, records []*pb.OutgoingRecord, results []*Result) (int, error) {
	if err := p.throttle(ctx); err != nil {
		return 0, unsent(err)
	}
	if p.abandoned {
		if err := p.open(ctx); err != nil {
			return 0, err
		}
	}
	request, response := &pb.SendRequest{Topic: p.topic, Records: records}, &pb.SendResponse{}
	r := p.client.retrier(p.client.config.Timeout)
	r.prepare = func(isRetry bool) {
		request.Token, request.IsRetry, request.TimeoutMs = p.token, isRetry, millis(time.Until(r.deadline))
	}
	for {
		if err := r.call(ctx, pb.MessagingService_Send_FullMethodName, request, response); err != nil {
			return 0, err
		}
		p.token, p.maxBytes = response.Token, int(response.MaxBytes)
		p.notBefore = time.Now().Add(time.Duration(response.ThrottleMs) * time.Millisecond)
		if n := len(response.Offsets); n > 0 {
			return n, setOutcomes(results[:len(records)], response, r)
		}
		if err := cmp.Or(r.repeat(ctx), p.throttle(ctx)); err != nil {
			return 0, err
		}
	}
}

func (p *Producer[T]) throttle(ctx context.Context) error { return sleep(ctx, time.Until(p.notBefore)) }

func setOutcomes(results []*Result, response *pb.SendResponse, r *retrier) error {
	n := len(response.Offsets)
	if n > len(results) || n != len(response.Partitions) {
		return malformedResponse()
	}
	for i, offset := range response.Offsets {
		results[i].position = Position{int(response.Partitions[i]), offset}
	}
	for _, failure := range response.Failures {
		err := r.qualify(fromDetail(failure.Error))
		for _, i := range failure.Indexes {
			if i < 0 || int(i) >= n {
				return malformedResponse()
			}
			results[i].err = err
		}
	}
	return nil
}
