package logcluster

import (
	"cmp"
	"context"

	pb "logcluster.example/clients/go/logclusterv1"
)

// An Output holds the records that a transaction writes to one topic.
type Output struct {
	records *pb.TopicRecords
	err     error
}

// To encodes records for a transaction, which reports any error. They must not have a Delay or a
// MessageID.
func To[T any](topic string, codec Codec[T], records ...Record[T]) Output {
	output := Output{records: &pb.TopicRecords{Topic: topic}}
	for _, record := range records {
		encoded, err := codec.encodeForTransaction(record)
		output.records.Records, output.err = append(output.records.Records, encoded), cmp.Or(output.err, err)
	}
	return output
}

// traced returns the records with trace headers. It leaves the output unchanged, which may be used again.
func (o Output) traced(trace []Header) *pb.TopicRecords {
	if len(trace) == 0 {
		return o.records
	}
	traced := &pb.TopicRecords{Topic: o.records.GetTopic()}
	for _, r := range o.records.GetRecords() {
		traced.Records = append(traced.Records, &pb.OutgoingRecord{
			Key: r.Key, Value: r.Value, TimestampMs: r.TimestampMs, Partition: r.Partition,
			Headers: headersToProto(withTrace(headersFromProto(r.Headers), trace)),
		})
	}
	return traced
}

// Transact writes all of the outputs, or none. To acknowledge an input with them, use
// [Subscription.Transact] or [Job.Transact].
func (c *Client) Transact(ctx context.Context, outputs ...Output) error {
	_, err := c.transact(ctx, &pb.TransactRequest{}, outputs)
	return err
}

// transact returns false without an error if one of the request's inputs is lost.
func (c *Client) transact(ctx context.Context, request *pb.TransactRequest, outputs []Output) (bool, error) {
	trace := c.config.Propagator.headers(ctx)
	for _, output := range outputs {
		if output.err != nil {
			return false, output.err
		}
		request.Outputs = append(request.Outputs, output.traced(trace))
	}
	request.TransactionalIdPrefix = c.config.TransactionalIDPrefix
	select {
	case request.Token = <-c.idleTokens:
	default:
	}
	response := &pb.TransactResponse{}
	err := c.retry(ctx, c.config.Timeout, func(op *operation) error {
		err := op.call(pb.MessagingService_Transact_FullMethodName, request, response)
		if request.IsRetry = err != nil; err != nil {
			return err
		}
		request.Token, op.uncertain = response.Token, false // an outcome covers all earlier attempts
		switch {
		case response.Outcome != pb.TransactOutcome_TRANSACT_OUTCOME_REPEAT:
			return nil
		case response.Error == nil:
			return errAgain
		}
		return fromDetail(response.Error).withDefinite(true).retriable()
	})
	if err != nil {
		return false, err // drops the token, which a broker may still be using
	}
	select {
	case c.idleTokens <- response.Token:
	default:
	}
	if response.Outcome == pb.TransactOutcome_TRANSACT_OUTCOME_REFUSED {
		return false, fromDetail(response.Error).withDefinite(true)
	}
	return response.Outcome == pb.TransactOutcome_TRANSACT_OUTCOME_COMMITTED, nil
}
