package logcluster

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	pb "logcluster.example/clients/go/logclusterv1"
)

// An Input of a transaction is a [*Job], or a [*Message] from a subscription with a group.
type Input interface {
	// enlist adds the input to a request, and suspends its automatic acknowledgement.
	enlist(*pb.TransactRequest) error
	// resolve reports whether enlist has succeeded, and why the transaction has failed, if it has.
	resolve(enlisted bool, err error)
}

// Inputs collects messages or jobs for [Client.Transact]: Inputs(message), or Inputs(batch...).
func Inputs[I Input](inputs ...I) []Input {
	all := make([]Input, len(inputs))
	for i, input := range inputs {
		all[i] = input
	}
	return all
}

// An Output holds the records that a transaction writes to one topic.
type Output struct {
	topic   string
	records []*pb.OutgoingRecord
	err     error
}

// To encodes records for [Client.Transact], which reports any error. They must not have a Delay.
func To[T any](topic string, codec Codec[T], records ...Record[T]) Output {
	output := Output{topic: topic}
	for _, record := range records {
		encoded, _, err := codec.encode(record)
		if err != nil {
			return Output{err: err}
		}
		output.records = append(output.records, encoded)
	}
	return output
}

var (
	errInputUsed = refusal(ErrInvalidRequest, "the record is already acknowledged, settled or in a transaction")
	errInputLost = refusal(ErrLeaseExpired, "the transaction no longer held one of its inputs")
)

// Transact writes the outputs and acknowledges the inputs: all of them, or none. A message includes
// the earlier ones of its partition. The result is false with a nil error if the client no longer
// holds an input, for example after a rebalance; the application then just continues.
//
// Unless the result is true, the inputs are not acknowledged automatically. They are delivered
// again if the transaction has not committed. To skip one instead, call its Ack method.
func (c *Client) Transact(ctx context.Context, inputs []Input, outputs ...Output) (committed bool, err error) {
	request := &pb.TransactRequest{TransactionalIdPrefix: c.config.TransactionalIDPrefix}
	done := make(chan struct{})
	defer close(done)
	err = c.register(stageWriters, done, func() error { <-done; return nil })
	defer c.unregister(stageWriters, done)

	for _, output := range outputs {
		if err = cmp.Or(err, output.err); len(output.records) > 0 {
			request.Outputs = append(request.Outputs, &pb.TopicRecords{Topic: output.topic, Records: output.records})
		}
	}
	enlisted := 0
	for err == nil && enlisted < len(inputs) {
		if err = inputs[enlisted].enlist(request); err == nil {
			enlisted++
		}
	}
	if err == nil {
		err = c.commit(ctx, request)
	}
	for i, input := range inputs {
		input.resolve(i < enlisted, err)
	}
	if err == errInputLost {
		return false, nil
	}
	return err == nil, err
}

func (c *Client) commit(ctx context.Context, request *pb.TransactRequest) error {
	const method = pb.MessagingService_Transact_FullMethodName
	if size := proto.Size(request); size > maxMessageBytes {
		return refusal(ErrMessageTooLarge, "the transaction has %d bytes; the limit is %d", size, maxMessageBytes)
	}
	ctx, cancel := c.bind(ctx)
	defer cancel()
	request.Token = c.takeToken()
	defer func() { c.putToken(request.Token) }()
	r := c.retrier(c.config.Timeout)
	r.prepare = func(isRetry bool) { request.IsRetry = isRetry }
	for {
		response := &pb.TransactResponse{}
		err := r.call(ctx, method, request, response)
		if err != nil {
			request.Token = nil // a broker may still be using it
			return err
		}
		request.Token, r.uncertain = response.Token, false // an outcome covers all earlier attempts
		switch response.Outcome {
		case pb.TransactOutcome_TRANSACT_OUTCOME_COMMITTED:
			return nil
		case pb.TransactOutcome_TRANSACT_OUTCOME_INPUT_LOST:
			return errInputLost
		case pb.TransactOutcome_TRANSACT_OUTCOME_REFUSED:
			return fromDetail(response.Error).withDefinite(true)
		case pb.TransactOutcome_TRANSACT_OUTCOME_REPEAT:
			if response.Error == nil {
				err = r.repeat(ctx)
			} else {
				e := fromDetail(response.Error)
				e.Retriable, e.Definite = true, true
				err = r.pause(ctx, method, e)
			}
			if err != nil {
				return err
			}
		default:
			return malformedResponse()
		}
	}
}

func (c *Client) takeToken() (token []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.idleTokens); n > 0 {
		token, c.idleTokens = c.idleTokens[n-1], c.idleTokens[:n-1]
	}
	return token
}

func (c *Client) putToken(token []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(token) > 0 {
		c.idleTokens = append(c.idleTokens, token)
	}
}
