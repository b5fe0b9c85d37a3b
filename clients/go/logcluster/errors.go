package logcluster

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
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
	ErrAuthenticationFailed     ErrorName = "AuthenticationFailed"
	ErrBrokerNotAvailable       ErrorName = "BrokerNotAvailable"
	ErrClosed                   ErrorName = "ShuttingDown"
	ErrDisconnected             ErrorName = "Disconnected"
	ErrGroupAuthorizationFailed ErrorName = "GroupAuthorizationFailed"
	ErrInvalidConfig            ErrorName = "InvalidConfig"
	ErrInvalidReceipt           ErrorName = "InvalidReceipt"
	ErrInvalidRecord            ErrorName = "InvalidRecord"
	ErrInvalidRequest           ErrorName = "InvalidRequest"
	ErrLeaseExpired             ErrorName = "LeaseExpired"
	ErrMessageTooLarge          ErrorName = "MessageTooLarge"
	ErrNotReady                 ErrorName = "NotReady"
	ErrOffsetOutOfRange         ErrorName = "OffsetOutOfRange"
	ErrRequestTimedOut          ErrorName = "RequestTimedOut"
	ErrTLSHandshakeFailed       ErrorName = "TlsHandshakeFailed"
	ErrTopicAuthorizationFailed ErrorName = "TopicAuthorizationFailed"
	ErrUndecodableRecord        ErrorName = "UndecodableRecord"
	ErrUnknownServerError       ErrorName = "UnknownServerError"
	ErrUnknownTopicID           ErrorName = "UnknownTopicId"
	ErrUnknownTopicOrPartition  ErrorName = "UnknownTopicOrPartition"
	ErrUnsupportedVersion       ErrorName = "UnsupportedVersion"
)

// The codes of the errors that this package creates itself.
var errorCodes = map[ErrorName]int{
	ErrAuthenticationFailed: 58, ErrBrokerNotAvailable: 8, ErrClosed: 1001, ErrDisconnected: 13,
	ErrInvalidConfig: 40, ErrInvalidReceipt: 1130, ErrInvalidRecord: 87, ErrInvalidRequest: 42,
	ErrLeaseExpired: 1131, ErrMessageTooLarge: 10, ErrRequestTimedOut: 7, ErrTLSHandshakeFailed: 1008,
	ErrUndecodableRecord: 1070, ErrUnknownServerError: -1, ErrUnsupportedVersion: 35,
}

var errAborted = refusal(ErrClosed, "the client was shut down").withDefinite(false)

// An Error is a failure reported by a broker or by this package.
type Error struct {
	Name      ErrorName
	Code      int               // Kafka's code, if Kafka has the same error
	Message   string            // for people; the wording may change
	Hint      string            // what to do next
	Retriable bool              // the same request may succeed later
	Definite  bool              // the request certainly had no effect
	Facts     map[string]string // details, such as "topic" and "partition"

	cause     error
	transport bool // no broker has answered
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

func (e *Error) withDefinite(definite bool) *Error {
	clone := *e
	clone.Definite = definite
	return &clone
}

func (e *Error) needsNewConnection() bool {
	switch e.Name {
	case ErrBrokerNotAvailable, ErrClosed, ErrDisconnected, ErrNotReady:
		return true
	}
	return e.transport
}

// refusal returns a permanent error of a request that had no effect. The format may contain %w.
func refusal(name ErrorName, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	return &Error{Name: name, Code: errorCodes[name], Message: err.Error(), Definite: true, cause: errors.Unwrap(err)}
}

// outage returns the error of a request that no broker has answered.
func outage(name ErrorName, message string) *Error {
	return &Error{Name: name, Code: errorCodes[name], Message: message, Retriable: true, transport: true}
}

func malformedResponse() *Error {
	return refusal(ErrUnknownServerError, "the response does not match the request").withDefinite(false)
}

func isDefinite(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Definite
}

// unsent marks the failure of an earlier request as the reason why a record was never sent.
func unsent(err error) error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.withDefinite(true)
	}
	return err
}

// contextError is ctx.Err, unless Shutdown has ended the context.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	if err != nil && context.Cause(ctx) == errAborted {
		return errAborted
	}
	return err
}

func fromDetail(d *pb.ErrorDetail) *Error {
	if d == nil {
		return malformedResponse()
	}
	return &Error{
		Name: ErrorName(d.Name), Code: int(d.Code), Message: d.Message, Hint: d.Hint,
		Retriable: d.Retriable, Definite: d.Definite, Facts: d.Facts,
	}
}

func fromInfo(info *errdetails.ErrorInfo, message string) *Error {
	facts := info.Metadata
	e := &Error{
		Name: ErrorName(info.Reason), Message: message, Hint: facts["hint"],
		Retriable: facts["retriable"] == "true", Definite: facts["definite"] == "true", Facts: facts,
	}
	e.Code, _ = strconv.Atoi(facts["code"])
	for _, key := range []string{"code", "hint", "retriable", "definite", "refresh_metadata"} {
		delete(facts, key)
	}
	return e
}

// fromStatus converts a gRPC error. If sent is false, the request has not left this process.
func fromStatus(err error, conn *grpc.ClientConn, sent bool) *Error {
	s := status.Convert(err)
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "logcluster" {
			return fromInfo(info, s.Message())
		}
	}
	text := strings.TrimPrefix(conn.Target(), "passthrough:///") + ": " + s.Message()
	name := ErrDisconnected
	switch code := s.Code(); {
	case code == codes.Unimplemented:
		return refusal(ErrUnsupportedVersion, "this library requires logcluster 0.14 or later: %s", text)
	case code == codes.Unauthenticated || code == codes.PermissionDenied:
		return refusal(ErrAuthenticationFailed, "%s", text)
	case code == codes.ResourceExhausted && strings.Contains(text, "larger than max"):
		return refusal(ErrMessageTooLarge, "%s", text).withDefinite(false) // it may be the response
	case code == codes.Internal && strings.Contains(text, "error while marshaling"):
		return refusal(ErrInvalidRequest, "%s", s.Message())
	case code == codes.DeadlineExceeded:
		name = ErrRequestTimedOut
	case !sent && (strings.Contains(text, "tls: ") || strings.Contains(text, "x509: ")):
		name = ErrTLSHandshakeFailed
	case !sent:
		name = ErrBrokerNotAvailable
	}
	e := outage(name, text)
	if !sent {
		e.Definite = true
		e.Hint = "Check that this is the gRPC port of a running broker, and that Config.TLS matches its TLS settings."
	}
	return e
}
