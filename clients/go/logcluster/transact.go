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

// To encodes records for a transaction, which reports any error. They must not have a Delay.
func To[T any](topic string, codec Codec[T], records ...Record[T]) Output {
	output := Output{records: &pb.TopicRecords{Topic: topic}}
	for _, record := range records {
		encoded, _, err := codec.encode(record)
		output.records.Records, output.err = append(output.records.Records, encoded), cmp.Or(output.err, err)
	}
	return output
}

// Transact writes all of the outputs, or none. To acknowledge an input with them, use
// [Subscription.Transact] or [Job.Transact].
func (c *Client) Transact(ctx context.Context, outputs ...Output) error {
	_, err := c.transact(ctx, &pb.TransactRequest{}, outputs)
	return err
}

// transact returns false without an error if one of the request's inputs is lost.
func (c *Client) transact(ctx context.Context, request *pb.TransactRequest, outputs []Output) (bool, error) {
	for _, output := range outputs {
		if output.err != nil {
			return false, output.err
		}
		request.Outputs = append(request.Outputs, output.records)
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
