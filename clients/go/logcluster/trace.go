package logcluster

import (
	"context"
	"maps"
	"slices"
)

// A Propagator carries a context's trace in record headers. The zero value carries nothing. The
// maps convert to OpenTelemetry's propagation.MapCarrier.
type Propagator struct {
	// Inject is called with the context of a send or transaction. The headers that it sets are added
	// to each record that has no "traceparent" yet.
	Inject func(ctx context.Context, headers map[string]string)
	// Extract returns the context for a handler, and for [Message.Context].
	Extract func(ctx context.Context, headers map[string]string) context.Context
}

func (p Propagator) headers(ctx context.Context) (trace []Header) {
	if p.Inject == nil {
		return nil
	}
	carrier := map[string]string{}
	p.Inject(ctx, carrier)
	for _, key := range slices.Sorted(maps.Keys(carrier)) {
		trace = append(trace, Header{key, []byte(carrier[key])})
	}
	return trace
}

func (p Propagator) context(ctx context.Context, headers []Header) context.Context {
	if p.Extract == nil || len(headers) == 0 {
		return ctx
	}
	carrier := make(map[string]string, len(headers))
	for _, h := range headers {
		carrier[h.Key] = string(h.Value)
	}
	return p.Extract(ctx, carrier)
}

func withTrace(headers, trace []Header) []Header {
	if len(trace) == 0 || slices.ContainsFunc(headers, func(h Header) bool { return h.Key == "traceparent" }) {
		return headers
	}
	return slices.Concat(headers, trace)
}
