package logcluster

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "logcluster.example/clients/go/logclusterv1"
)

// An ErrorName is the stable name of an [Error], and matches it in [errors.Is]. For a name without
// a constant, convert a string: ErrorName("DiskFull").
type ErrorName string

func (n ErrorName) Error() string { return string(n) }

// Common errors. The manual's error reference describes all of them.
const (
	ErrAuthenticationFailed    ErrorName = "AuthenticationFailed"
	ErrBrokerNotAvailable      ErrorName = "BrokerNotAvailable"
	ErrClosed                  ErrorName = "ShuttingDown"
	ErrCorruptMessage          ErrorName = "CorruptMessage"
	ErrDisconnected            ErrorName = "Disconnected"
	ErrInvalidConfig           ErrorName = "InvalidConfig"
	ErrInvalidRecord           ErrorName = "InvalidRecord"
	ErrInvalidRequest          ErrorName = "InvalidRequest"
	ErrInvalidTimestamp        ErrorName = "InvalidTimestamp"
	ErrLeaseExpired            ErrorName = "LeaseExpired"
	ErrMessageTooLarge         ErrorName = "MessageTooLarge"
	ErrNotReady                ErrorName = "NotReady"
	ErrOffsetOutOfRange        ErrorName = "OffsetOutOfRange"
	ErrOverloaded              ErrorName = "Overloaded"
	ErrRequestTimedOut         ErrorName = "RequestTimedOut"
	ErrTopicAlreadyExists      ErrorName = "TopicAlreadyExists"
	ErrUndecodableRecord       ErrorName = "UndecodableRecord"
	ErrUnknownTopicID          ErrorName = "UnknownTopicId"
	ErrUnknownTopicOrPartition ErrorName = "UnknownTopicOrPartition"
	ErrUnsupportedVersion      ErrorName = "UnsupportedVersion"
)

// ErrTimeLimitExceeded is the failure of a handler that has run too long, and the cause with which
// its context ends.
const ErrTimeLimitExceeded = ErrorName("TimeLimitExceeded")

// The codes of the errors that this package creates itself.
var errorCodes = map[ErrorName]int{
	ErrAuthenticationFailed: 58, ErrBrokerNotAvailable: 8, ErrClosed: 1001, ErrDisconnected: 13,
	ErrInvalidConfig: 40, ErrInvalidRecord: 87, ErrInvalidRequest: 42, ErrLeaseExpired: 1131,
	ErrMessageTooLarge: 10, ErrRequestTimedOut: 7, ErrUndecodableRecord: 1070, ErrUnsupportedVersion: 35,
	ErrCorruptMessage: 2, ErrInvalidTimestamp: 32, ErrOverloaded: 89, ErrUnknownTopicOrPartition: 3,
}

// An Error is a failure reported by a broker or by this package.
type Error struct {
	Name      ErrorName
	Code      int               // Kafka's code, if Kafka has the same error
	Message   string            // for people; the wording may change
	Hint      string            // what to do next
	Retriable bool              // the same request may succeed later
	Definite  bool              // the request certainly had no effect
	Facts     map[string]string // details, such as "topic" and "partition"

	cause error
}

func (e *Error) Error() string {
	text := fmt.Sprintf("logcluster: %s: %s", e.Name, e.Message)
	if e.Hint != "" {
		text += " (" + e.Hint + ")"
	}
	return text
}

// Is reports whether target is the error's name.
func (e *Error) Is(target error) bool { return target == e.Name }

// Unwrap returns the underlying error of a codec or a token provider, if any.
func (e *Error) Unwrap() error { return e.cause }

func (e Error) withDefinite(definite bool) *Error {
	e.Definite = definite
	return &e
}

func (e Error) retriable() *Error {
	e.Retriable = true
	return &e
}

func (e Error) withHint(hint string) *Error {
	e.Hint = hint
	return &e
}

// isFinal reports whether a repetition is useless. The broker has already waited for an unknown topic.
func (e *Error) isFinal() bool {
	return !e.Retriable || e.Name == ErrUnknownTopicOrPartition || e.Name == ErrUnknownTopicID
}

// isUncertain reports whether the request that failed with err may have taken effect.
func isUncertain(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && !e.Definite
}

var errOldBroker = refusal(ErrUnsupportedVersion, "this library requires brokers of logcluster 0.15 or later")

// refusal returns a permanent error of a request that had no effect. The format may contain %w.
func refusal(name ErrorName, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	return &Error{Name: name, Code: errorCodes[name], Message: err.Error(), Definite: true, cause: errors.Unwrap(err)}
}

func fromDetail(d *pb.ErrorDetail) *Error {
	return &Error{
		Name: ErrorName(d.GetName()), Code: int(d.GetCode()), Message: d.GetMessage(), Hint: d.GetHint(),
		Retriable: d.GetRetriable(), Definite: d.GetDefinite(), Facts: d.GetFacts(),
	}
}

// fromStatus converts a gRPC status, and reports whether it came from a broker. If sent is false,
// the request has not left this process. If closed is true, this process has closed the connection.
func fromStatus(s *status.Status, sent, closed bool) (_ *Error, answered bool) {
	text := s.Message()
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "logcluster" {
			facts := info.Metadata
			code, _ := strconv.Atoi(facts["code"])
			return &Error{
				Name: ErrorName(info.Reason), Code: code, Message: text, Hint: facts["hint"],
				Retriable: facts["retriable"] == "true", Definite: facts["definite"] == "true", Facts: facts,
			}, true
		}
	}
	name, hint := ErrDisconnected, ""
	switch code := s.Code(); {
	case code == codes.Unimplemented:
		return refusal(ErrUnsupportedVersion, "%s: %s", errOldBroker.Message, text), true
	case code == codes.Unauthenticated || code == codes.PermissionDenied:
		return refusal(ErrAuthenticationFailed, "%s", text), true
	case code == codes.ResourceExhausted && strings.Contains(text, "larger than max"):
		return refusal(ErrMessageTooLarge, "%s", text).withDefinite(false), false // it may be the response
	case code == codes.Internal && strings.Contains(text, "error while marshaling"):
		return refusal(ErrInvalidRequest, "%s", text), false
	case !sent:
		name, hint = ErrBrokerNotAvailable, "Check that the address is a broker's gRPC port, and the TLS settings."
	case code == codes.DeadlineExceeded:
		name = ErrRequestTimedOut
	case code == codes.ResourceExhausted || code == codes.Canceled && !closed:
		// This is how gRPC's server sheds the calls that the broker has not taken in time.
		name, text, answered = ErrOverloaded, "the broker has too many calls: "+text, true
	}
	return refusal(name, "%s", text).retriable().withDefinite(!sent).withHint(hint), answered
}
