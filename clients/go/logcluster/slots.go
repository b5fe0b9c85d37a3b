package logcluster

// maxAbandoned bounds the goroutines that handlers leak by ignoring their time limit.
const maxAbandoned = 1_000

// slots counts the handlers that run at a time.
type slots struct {
	concurrency, running int
	abandoned            int // past their time limit, but not yet returned
}

func (s *slots) free() int { return s.concurrency - s.running - max(s.abandoned-maxAbandoned, 0) }

// abandon frees the slot of a running handler, unless too many have been abandoned.
func (s *slots) abandon(client *Client) {
	s.running--
	if s.abandoned++; s.abandoned > maxAbandoned {
		client.config.Logger.Warn("logcluster: too many handlers ignore their cancellation, so fewer can start",
			"handlers", s.abandoned)
	}
}

func (s *slots) leave(wasAbandoned bool) {
	if wasAbandoned {
		s.abandoned--
	} else {
		s.running--
	}
}
