package logcluster_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"testing"
	"time"

	"logcluster.example/clients/go/logcluster"
)

func ExampleRunJob() {
	handler := func(ctx context.Context, job *logcluster.Job[int]) error {
		switch {
		case job.Value < 0:
			return job.Reject(ctx, "negative")
		case job.Value == 0:
			return job.Retry(ctx, time.Minute)
		}
		_, err := job.Transact(ctx, logcluster.To("squares", logcluster.JSON[int](), logcluster.Record[int]{Value: job.Value * job.Value}))
		return err
	}
	for _, value := range []int{-1, 0, 3} {
		outcome := logcluster.RunJob(ctx, handler, logcluster.Job[int]{Value: value})
		fmt.Printf("%s %q %v", outcome.Action, outcome.Reason, outcome.Delay)
		for _, square := range must(logcluster.OutputsTo(outcome, "squares", logcluster.JSON[int]())) {
			fmt.Print(" ", square.Value)
		}
		fmt.Println()
	}
	// Output:
	// rejected "negative" 0s
	// retried "" 1m0s
	// acknowledged "" 0s 9
}

func ExampleRecordAck() {
	message := logcluster.Message[string]{Value: "hello"}
	isAcknowledged := logcluster.RecordAck(&message)
	fmt.Println(isAcknowledged())
	message.Ack()
	fmt.Println(isAcknowledged())
	// Output:
	// false
	// true
}

type BadAddress struct{ street string }

func (b *BadAddress) Error() string { return "no " + b.street }

type namedError struct{ error }

func (namedError) ErrorName() string { return "Chosen" }

func TestReasonsHaveTheClassOfTheError(t *testing.T) {
	for want, err := range map[string]error{
		"Error: it failed":                            errFailed,
		"BadAddress: no street":                       &BadAddress{"street"},
		"BadAddress: ship: no street":                 fmt.Errorf("ship: %w", &BadAddress{"street"}),
		"BadAddress: it failed\nno street":            errors.Join(errFailed, &BadAddress{"street"}),
		"BadAddress: <nil>":                           (*BadAddress)(nil),
		"Chosen: it failed":                           namedError{errFailed},
		"Timeout: no street":                          fmt.Errorf("Timeout: %w", &BadAddress{"street"}),
		"timeout: slow":                               errors.New("timeout: slow"),
		"PathError: open a: it failed":                &fs.PathError{Op: "open", Path: "a", Err: errFailed},
		"DiskFull: no room":                           &logcluster.Error{Name: "DiskFull", Message: "no room"},
		"DeadlineExceeded: context deadline exceeded": context.DeadlineExceeded,
	} {
		outcome := logcluster.RunJob(ctx, func(context.Context, *logcluster.Job[int]) error { return err }, logcluster.Job[int]{})
		if outcome.Action != logcluster.Retried || outcome.Reason != want {
			t.Errorf("got %v, want %q", outcome, want)
		}
	}
}
