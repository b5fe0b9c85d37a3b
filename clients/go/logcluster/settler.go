package logcluster

import (
	pb "logcluster.example/clients/go/logclusterv1"
)

const (
	maxSettleCalls   = 2
	maxSettleActions = 1_000
	maxSettleBytes   = 1 << 20
)

// A settler lets the actions of a worker share Settle calls. The worker's lock guards it.
type settler struct {
	worker              *worker
	queue               []settlement
	calls               int
	submitted, answered uint64
}

type settlement struct {
	action *pb.ReceiptAction
	done   func(error) // called with the lock held
}

func (s *settler) submit(action *pb.ReceiptAction, done func(error)) {
	s.queue = append(s.queue, settlement{action, done})
	if s.submitted++; s.calls < maxSettleCalls {
		s.calls++
		go s.drain()
	}
}

func (s *settler) drain() {
	w := s.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(s.queue) > 0 {
		request, response := &pb.SettleRequest{Group: w.config.Group, Topic: w.config.Topic, Worker: w.info}, &pb.SettleResponse{}
		for i, size := 0, 0; i < min(len(s.queue), maxSettleActions) && size < maxSettleBytes; i++ {
			action := s.queue[i].action
			request.Actions, size = append(request.Actions, action), size+len(action.Reason)+len(action.Traceback)
		}
		sent := s.queue[:len(request.Actions):len(request.Actions)]
		s.queue = s.queue[len(sent):]
		w.mu.Unlock()
		err := w.client.invoke(w.client.ctx, pb.MessagingService_Settle_FullMethodName, request, response)
		w.mu.Lock()
		if e, ok := err.(*Error); ok && e.Retriable {
			sent, s.queue = append(sent, s.queue...), nil // instead of each call waiting for its own timeout
		}
		for i, each := range sent {
			if err != nil {
				each.done(err)
			} else if i < len(response.Outcomes) {
				each.done(outcomeError(each.action.Action, response.Outcomes[i]))
			} else {
				each.done(errLeaseExpired)
			}
		}
		s.answered += uint64(len(sent))
		clear(sent)
		w.dispatch()
		w.mu.broadcast()
	}
	s.calls--
}

func outcomeError(action pb.SettleAction, outcome pb.ReceiptOutcome) error {
	switch {
	case outcome == pb.ReceiptOutcome_RECEIPT_OUTCOME_DONE,
		outcome == pb.ReceiptOutcome_RECEIPT_OUTCOME_FINISHED && action != pb.SettleAction_SETTLE_ACTION_EXTEND:
		return nil
	case outcome == pb.ReceiptOutcome_RECEIPT_OUTCOME_TOO_LONG:
		return errTooLong
	}
	return errLeaseExpired
}
