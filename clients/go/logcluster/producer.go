package logcluster

import (
	"context"
	"errors"
)

// A Producer writes to one topic. It is safe for concurrent use. Records that are sent while a
// request is in flight share the next one.
type Producer[T any] struct {
	sender *sender
	codec  Codec[T]
	close  func() error
}

// NewProducer opens a producer for an existing topic. The context applies only to this call.
func NewProducer[T any](ctx context.Context, client *Client, topic string, codec Codec[T]) (*Producer[T], error) {
	s, err := openSender(ctx, client, topic)
	if err != nil {
		return nil, err
	}
	return &Producer[T]{sender: s, codec: codec, close: client.track(&client.producers, s.close)}, nil
}

// Send copies a record into the buffer. It blocks only while the buffer has no room for the record's
// partition, or briefly before it refuses a record for a topic's limits, and ctx applies only to
// those waits. Each partition stores its records in the order of the calls.
//
// The send holds back the acknowledgements of all jobs and messages that the client is processing.
// With the context of a running handler, its failure is no error for the other handlers: their jobs
// and messages are only repeated.
func (p *Producer[T]) Send(ctx context.Context, record Record[T]) *Result {
	client, result := p.sender.client, &Result{owner: ownerOf(ctx)}
	if client.sends.add(result); result.owner != nil && result.owner.log != result.log {
		result.owner.noteRemote(result)
	}
	defer func() {
		if value := recover(); value != nil { // acknowledgements must not wait for this result for ever
			p.sender.refuse(result, refusal(ErrInvalidRecord, "cannot encode the record: panic: %v", value))
			panic(value)
		}
	}()
	record.Headers = withTrace(record.Headers, client.config.Propagator.headers(ctx))
	var encoded outgoing
	err := p.codec.encode(&record, &encoded)
	if err == nil {
		err = p.sender.enqueue(ctx, &encoded, result)
	}
	if err != nil {
		p.sender.refuse(result, err)
	}
	return result
}

// Flush waits for the records sent so far. It returns an error if any record has failed since the
// previous Flush. That error is definite only if none of the failed records can have been stored.
// Each failure is reported once, and still stops acknowledgements until [Result.Wait] has returned it.
//
// With the context of a running handler, Flush reports only the failures that concern that handler.
// Those of sends with its context are then the handler's to handle.
func (p *Producer[T]) Flush(ctx context.Context) error { return p.sender.flush(ctx) }

// Close refuses further records, and flushes. To limit the wait, use [Client.Shutdown].
func (p *Producer[T]) Close() error { return errors.Join(p.close(), p.Flush(context.Background())) }
