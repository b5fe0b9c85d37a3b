package logcluster

import (
	"context"
	"errors"
	"fmt"
	"go/token"
	"reflect"
	"runtime/debug"
	"strings"
	"time"
)

const maxReasonBytes, maxTracebackBytes = 2 << 10, 8 << 10

var errGoexit = errors.New("the handler called runtime.Goexit")

// A panicError is the failure of a handler that has panicked.
type panicError struct {
	value any
	stack []byte
}

func (p *panicError) Error() string { return fmt.Sprintf("panic: %v", p.value) }

func (p *panicError) Unwrap() error {
	err, _ := p.value.(error)
	return err
}

// Format adds the stack for %+v.
func (p *panicError) Format(out fmt.State, _ rune) {
	if fmt.Fprint(out, p.Error()); out.Flag('+') {
		fmt.Fprintf(out, "\n\n%s", p.stack)
	}
}

// protect calls done with the result of handler, also after a panic or runtime.Goexit.
func protect(handler func() error, done func(error)) {
	err := errGoexit
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{value, debug.Stack()}
		}
		done(err)
	}()
	err = handler()
}

func timeLimitError(limit time.Duration) *Error {
	return refusal(ErrTimeLimitExceeded, "the handler has run for more than %v", limit).withDefinite(false)
}

// reasonOf returns "CLASS: MESSAGE" by the rule that [Work] documents.
func reasonOf(err error) string {
	text := strings.TrimPrefix(fmt.Sprint(err), "logcluster: ") // fmt survives a nil pointer in err
	prefix, _, hasPrefix := strings.Cut(text, ": ")
	hasPrefix = hasPrefix && token.IsIdentifier(prefix)
	if class := classOf(err); hasPrefix && (class == "" || token.IsExported(prefix)) {
		return shorten(text, maxReasonBytes)
	} else if class != "" {
		return shorten(class+": "+text, maxReasonBytes)
	}
	return shorten("Error: "+text, maxReasonBytes)
}

func classOf(err error) string {
	kind := reflect.TypeOf(err)
	if err == nil {
		return ""
	} else if kind.Kind() == reflect.Pointer {
		if kind = kind.Elem(); reflect.ValueOf(err).IsNil() {
			return kind.Name()
		}
	}
	switch e := err.(type) {
	case interface{ ErrorName() string }:
		return e.ErrorName()
	case *Error:
		return string(e.Name)
	case ErrorName:
		return string(e)
	}
	if name, _, _ := strings.Cut(kind.Name(), "["); token.IsExported(name) {
		return name
	} else if err == context.DeadlineExceeded {
		return "DeadlineExceeded"
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, each := range joined.Unwrap() {
			if class := classOf(each); class != "" {
				return class
			}
		}
	}
	return classOf(errors.Unwrap(err))
}

// tracebackOf returns what %+v adds to an error's text, such as a stack, with that text.
func tracebackOf(err error) string {
	if detailed := fmt.Sprintf("%+v", err); detailed != fmt.Sprint(err) {
		return shorten(detailed, maxTracebackBytes)
	}
	return ""
}

// shorten returns text that Protobuf accepts.
func shorten(text string, maxBytes int) string {
	return strings.ToValidUTF8(text[:min(len(text), maxBytes)], "?")
}
