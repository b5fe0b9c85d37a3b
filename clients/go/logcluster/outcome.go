package logcluster

import (
	"cmp"
	"context"
	"sync"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

// An Action is what has become of a job or message in a test.
type Action string

// The actions of an [Outcome].
const (
	Unsettled    Action = ""
	Acknowledged Action = "acknowledged"
	Retried      Action = "retried"
	Rejected     Action = "rejected"
)

// An Outcome is what a handler has done with a job or message in a test.
type Outcome struct {
	Action  Action
	Delay   time.Duration // of Job.Retry
	Reason  string        // of Job.Reject, or "CLASS: MESSAGE" of the handler's error
	Outputs []Output      // of Job.Transact; read them with [OutputsTo]
}

// RunJob calls a handler for a unit test, without a cluster, and returns what [Work] would store.
// DeliveryCount defaults to 1. A panic of the handler reaches the caller.
func RunJob[T any](ctx context.Context, handler Handler[T], job Job[T]) Outcome {
	r := &recorder{}
	job.queue, job.DeliveryCount = r, max(job.DeliveryCount, 1)
	err := handler(ctx, &job)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err = cmp.Or(err, r.failure); r.outcome.Action != Unsettled {
		return r.outcome
	} else if err != nil {
		return Outcome{Action: Retried, Reason: reasonOf(err)}
	}
	return Outcome{Action: Acknowledged}
}

// RecordAck prepares a message for a unit test of code that calls [Message.Ack]. The returned
// function reports whether it has.
func RecordAck[T any](message *Message[T]) (isAcknowledged func() bool) {
	r := &recorder{}
	message.origin = r
	return func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.outcome.Action == Acknowledged
	}
}

// OutputsTo decodes the records that an outcome's transaction has written to a topic.
func OutputsTo[T any](outcome Outcome, topic string, codec Codec[T]) (messages []Message[T], err error) {
	for _, output := range outcome.Outputs {
		if output.records.GetTopic() != topic {
			continue
		}
		for _, r := range output.records.Records {
			message := Message[T]{Topic: topic, Key: r.Key, Raw: r.Value, Headers: headersFromProto(r.Headers)}
			if message.Partition = r.GetPartition(); r.TimestampMs != nil {
				message.Timestamp = time.UnixMilli(*r.TimestampMs)
			}
			if err := codec.decode(&message); err != nil {
				return nil, err
			}
			messages = append(messages, message)
		}
	}
	return messages, nil
}

// A recorder takes the place of the worker or subscription.
type recorder struct {
	mu      sync.Mutex
	outcome Outcome
	failure error
}

var recordedActions = map[pb.SettleAction]Action{
	pb.SettleAction_SETTLE_ACTION_ACKNOWLEDGE: Acknowledged,
	pb.SettleAction_SETTLE_ACTION_RETRY:       Retried,
	pb.SettleAction_SETTLE_ACTION_REJECT:      Rejected,
}

func (r *recorder) record(outcome Outcome, failure error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.outcome.Action != Unsettled {
		return errSettled
	} else if r.failure = failure; failure == nil {
		r.outcome = outcome
	}
	return failure
}

func (r *recorder) settle(_ context.Context, action *pb.ReceiptAction) error {
	return r.record(Outcome{Action: recordedActions[action.Action], Delay: fromMillis(action.GetDelayMs()), Reason: action.Reason}, nil)
}

func (r *recorder) transact(_ context.Context, outputs []Output) (bool, error) {
	var invalid error
	for _, output := range outputs {
		invalid = cmp.Or(invalid, output.err)
	}
	err := r.record(Outcome{Action: Acknowledged, Outputs: outputs}, invalid)
	return err == nil, err
}

func (r *recorder) extend(context.Context, time.Duration) error { return nil }

func (r *recorder) ack() { _ = r.record(Outcome{Action: Acknowledged}, nil) }

func (r *recorder) propagator() Propagator { return Propagator{} }
