package registry

import (
	"context"

	"logcluster.example/clients/go/logcluster"
)

// A Mode says how a codec gets the ID that it writes.
type Mode int

const (
	Register Mode = iota // adds the schema to the subject, unless it is there
	LookUp               // requires that the schema is in the subject
	ReadOnly             // makes a codec that cannot write
)

// Options select a subject.
type Options struct {
	Topic   string // selects the subject "TOPIC-value"
	Subject string // replaces Topic
	Mode    Mode
}

func (o Options) withSubject() (Options, error) {
	if o.Subject == "" && o.Topic == "" {
		return o, failure(logcluster.ErrInvalidConfig, "Options.Topic or Options.Subject is required")
	}
	if o.Subject == "" {
		o.Subject = o.Topic + "-value"
	}
	return o, nil
}

type schema struct {
	Type       string      `json:"schemaType"`
	Text       string      `json:"schema"`
	References []reference `json:"references,omitempty"`
}

type reference struct {
	Name    string `json:"name"`
	Subject string `json:"subject"`
	Version int    `json:"version"`
}

type version struct {
	schema
	ID     int32 `json:"id"`
	Number int   `json:"version"`
}

// identify returns the version that has the schema, after registering it if the mode allows that.
func (c *Client) identify(ctx context.Context, s schema, options Options) (found version, err error) {
	if options.Mode == Register {
		if err := c.request(ctx, options.Subject, "/versions", &s, &struct{}{}); err != nil {
			return found, err
		}
	}
	if err = c.request(ctx, options.Subject, "", &s, &found); err == nil && found.ID <= 0 {
		err = failure(ErrRefused, "subject %s: the response has no schema ID", options.Subject)
	}
	return found, err
}
