package logcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	bufferBytes       = 32 << 20
	firstRequestBytes = 3 << 20
	maxRequestRecords = 10_000
	recordOverhead    = 256 // the memory of a buffered record besides its data
	headerOverhead    = 96
)

// A Producer writes to one topic. It is safe for concurrent use. Records that are sent while a
// request is in flight share the next one.
type Producer[T any] struct {
	client *Client
	topic  string
	codec  Codec[T]
	close  func() error

	// Owned by drain, which runs while the queue is not empty.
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
	job      *jobSends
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
	r.job.change(func() {
		if !r.job.returned {
			delete(r.job.unseen, r)
		}
	})
	return r.position, r.err
}

func (r *Result) done() bool { return r.record == nil }

func (r *Result) memory() int {
	return r.size + recordOverhead + headerOverhead*len(r.record.Headers)
}

// NewProducer opens a producer for an existing topic. The context applies only to this call.
func NewProducer[T any](ctx context.Context, client *Client, topic string, codec Codec[T]) (*Producer[T], error) {
	p := &Producer[T]{client: client, topic: topic, codec: codec}
	if err := p.open(ctx); err != nil {
		return nil, err
	}
	p.close = client.track(&client.producers, func() error {
		p.mu.update(func() { p.closed = true })
		return p.flush()
	})
	return p, nil
}

// Send copies a record into the buffer. It blocks only while the buffer is full, and ctx applies
// only to that wait. Each partition stores its records in the order of the calls.
//
// Wait for the result, or flush, before a subscription's loop or Ack acknowledges the record's input.
func (p *Producer[T]) Send(ctx context.Context, record Record[T]) *Result {
	encoded, size, err := p.codec.encode(record)
	result := &Result{mu: &p.mu, job: sendsOf(ctx), size: size}
	result.job.change(func() { result.job.pending++ })
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		err = p.mu.await(ctx, func() bool { return p.closed || p.buffered < bufferBytes })
	}
	if err == nil && p.closed {
		err = refusal(ErrClosed, "the producer is closed")
	}
	if err != nil {
		if p.closed && p.failed == p.reported {
			p.client.track(&p.client.producers, p.flush) // for a later Client.Close
		}
		p.noteFailure(err)
		result.err = err
		result.job.complete(result)
		return result
	}
	result.record = encoded
	p.buffered += result.memory()
	if p.queue = append(p.queue, result); len(p.queue) == 1 {
		go p.drain(p.queue)
	}
	return result
}

// Flush waits for the records sent so far. It returns an error if any record has failed since the
// previous Flush. That error is definite only if none of the failed records can have been stored.
//
// Callers that share a producer must use [Result.Wait], because each failure is reported once.
// A handler's Flush also reports the handler's own failures that it has not yet received.
func (p *Producer[T]) Flush(ctx context.Context) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	reported := p.reported // read first, so that concurrent calls all report a failure
	if n := len(p.queue); n > 0 {
		if err := p.mu.await(ctx, p.queue[n-1].done); err != nil {
			return err
		}
	}
	if p.reported = p.failed; p.failed > reported {
		err = fmt.Errorf("%d of the records for %s failed: %w", p.failed-reported, p.topic, p.failure)
	}
	return sendsOf(ctx).report(&p.mu, err)
}

// Close refuses further records, and flushes. To limit the wait, use [Client.Shutdown].
func (p *Producer[T]) Close() error { return errors.Join(p.close(), p.flush()) }

func (p *Producer[T]) flush() error { return p.Flush(context.Background()) }

func (p *Producer[T]) noteFailure(err error) {
	if e, ok := err.(*Error); p.failed == p.reported || ok && !e.Definite {
		p.failure = err
	}
	p.failed++
}

func (p *Producer[T]) open(ctx context.Context) error {
	request, response := &pb.OpenProducerRequest{Topic: p.topic, AbandonedToken: p.token}, &pb.OpenProducerResponse{}
	err := p.client.retry(ctx, p.client.config.Timeout, func(op *operation) error {
		return op.call(pb.MessagingService_OpenProducer_FullMethodName, request, response)
	})
	if err == nil {
		p.token = response.Token
	}
	return err
}

func (p *Producer[T]) drain(waiting []*Result) {
	for len(waiting) > 0 {
		n, err := p.send(waiting)
		p.abandoned = err != nil
		// After a timeout or without a token, the unsent records fail too, instead of each request
		// waiting for its own timeout.
		unsent, finished := err, n
		if e, ok := err.(*Error); ok && (e.Retriable || n == 0) {
			unsent, finished = e.withDefinite(true), len(waiting)
		}
		p.mu.update(func() {
			for i, result := range waiting[:finished] {
				if i == n {
					err = unsent
				}
				p.buffered -= result.memory()
				result.record, result.err = nil, cmp.Or(err, result.err)
				if result.job.complete(result); result.err != nil {
					p.noteFailure(result.err)
				}
			}
			clear(p.queue[:finished])
			p.queue = p.queue[finished:]
			waiting = p.queue
		})
	}
}

// send sets the outcomes of the first waiting records, and returns their number. With an error,
// that is the number of records in the failed request.
func (p *Producer[T]) send(waiting []*Result) (int, error) {
	ctx := p.client.ctx
	sleep(ctx, time.Until(p.notBefore))
	if p.abandoned {
		if err := p.open(ctx); err != nil {
			return 0, err
		}
	}
	request, response, size := &pb.SendRequest{Topic: p.topic}, &pb.SendResponse{}, 0
	for i, result := range waiting[:min(len(waiting), maxRequestRecords)] {
		if size += result.size; size > cmp.Or(p.maxBytes, firstRequestBytes) && i > 0 {
			break
		}
		request.Records = append(request.Records, result.record)
	}
	err := p.client.retry(ctx, p.client.config.Timeout, func(op *operation) error {
		request.Token, request.TimeoutMs = p.token, max(millis(time.Until(op.deadline)), 1)
		err := op.call(pb.MessagingService_Send_FullMethodName, request, response)
		if request.IsRetry = err != nil; err != nil {
			return err
		}
		p.token, p.maxBytes = response.Token, int(response.MaxBytes)
		p.notBefore = time.Now().Add(time.Duration(response.ThrottleMs) * time.Millisecond)
		if len(response.Offsets) == 0 {
			sleep(ctx, time.Until(p.notBefore))
			return errAgain
		}
		for _, failure := range response.Failures {
			for _, i := range failure.Indexes {
				waiting[i].err = fromDetail(failure.Error).withDefinite(failure.Error.GetDefinite() && !op.uncertain)
			}
		}
		return nil
	})
	if err != nil {
		return len(request.Records), err
	}
	for i, offset := range response.Offsets {
		waiting[i].position = Position{response.Partitions[i], offset}
	}
	return len(response.Offsets), nil
}
