// The conformance driver of the Go library. The README in the parent directory has its protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"logcluster.example/clients/go/logcluster"
)

type object = map[string]any

type millis int64

func (m millis) duration() time.Duration { return time.Duration(m) * time.Millisecond }

type request struct {
	ID, On, As, Concurrency     int
	Name                        string
	Config                      map[string]string
	Partition                   *int32
	Do, Address, User, Password string
	Topic, Group, Codec         string
	Action, Reason              string
	Fail                        *string
	Latest, Batch, Retry, Raise bool
	Wait                        *bool
	Offset                      *int64
	Partitions                  json.RawMessage // a list, or for a new topic a number
	Inputs                      []int
	Records, Outputs            []outgoing

	CAFile            string  `json:"ca_file"`
	Timeout           millis  `json:"timeout_ms"`
	Lease             millis  `json:"lease_ms"`
	TimeLimit         millis  `json:"time_limit_ms"`
	Deadline          *millis `json:"deadline_ms"`
	PasswordFile      string  `json:"password_file"`
	ClientID          string  `json:"client_id"`
	ExistOK           bool    `json:"exist_ok"`
	ManualAck         bool    `json:"manual_ack"`
	Delay             millis  `json:"delay_ms"`
	Timestamp         *int64  `json:"timestamp_ms"`
	MaxUnacknowledged int32   `json:"max_unacknowledged"`
	SkipDeleted       bool    `json:"skip_deleted"`
}

func partitionsOf[T any](r request) (partitions T) {
	if r.Partitions != nil {
		check(json.Unmarshal(r.Partitions, &partitions))
	}
	return partitions
}

type header struct {
	Key   string `json:"name"`
	Value []byte `json:"value"`
}

type outgoing struct {
	Topic     string
	Key       []byte
	Value     *json.RawMessage
	Headers   []header
	Partition *int32
	Timestamp *int64 `json:"timestamp_ms"`
	Delay     millis `json:"delay_ms"`
	TTL       millis `json:"ttl_ms"`
	Priority  uint8
	MessageID string `json:"message_id"`
}

func toRecord[T any](o outgoing) logcluster.Record[T] {
	record := logcluster.Record[T]{
		Key: o.Key, Tombstone: o.Value == nil, Partition: o.Partition, Delay: o.Delay.duration(),
		TTL: o.TTL.duration(), Priority: o.Priority, MessageID: o.MessageID,
	}
	if o.Value != nil {
		check(json.Unmarshal(*o.Value, &record.Value))
	}
	for _, h := range o.Headers {
		record.Headers = append(record.Headers, logcluster.Header(h))
	}
	if o.Timestamp != nil {
		record.Timestamp = time.UnixMilli(*o.Timestamp)
	}
	return record
}

func fromRecord[T any](r logcluster.Message[T]) object {
	headers := []header{}
	for _, h := range r.Headers {
		headers = append(headers, header(h))
	}
	in := object{
		"topic": r.Topic, "partition": r.Partition, "offset": r.Offset,
		"key": r.Key, "value": r.Value, "headers": headers, "timestamp_ms": r.Timestamp.UnixMilli(),
	}
	if r.Tombstone {
		in["value"] = nil
	}
	return in
}

type undecodable struct {
	error
	logcluster.Position
}

func (u undecodable) Unwrap() error { return u.error }

func fromError(err error) object {
	e, ok := errors.AsType[*logcluster.Error](err)
	if !ok {
		return object{"message": err.Error()}
	}
	described := object{
		"message": e.Message, "name": e.Name, "code": e.Code, "hint": e.Hint, "retriable": e.Retriable, "definite": e.Definite,
	}
	if u, ok := err.(undecodable); ok {
		described["partition"], described["offset"] = u.Partition, u.Offset
	}
	return described
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// A target is an open object, which performs the requests that name it.
type target interface {
	perform(context.Context, request) (any, error)
}

var targets, running sync.Map // by request ID

func perform(ctx context.Context, r request) (any, error) {
	switch r.Do {
	case "connect":
		return nil, connect(ctx, r)
	case "cancel":
		if cancel, ok := running.Load(r.On); ok {
			cancel.(context.CancelFunc)()
		}
		return nil, nil
	}
	if handler, ok := targets.Load(r.As); ok && r.As != 0 {
		ctx = handler.(interface{ context() context.Context }).context()
	}
	t, _ := targets.Load(r.On)
	return t.(target).perform(ctx, r)
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var writing sync.Mutex
	for {
		var r request
		err := input.Decode(&r)
		if err == io.EOF {
			return
		}
		check(err)
		ctx, cancel := context.WithCancel(context.Background())
		running.Store(r.ID, cancel)
		go func() {
			defer running.Delete(r.ID)
			defer cancel()
			result, err := perform(ctx, r)
			response := object{"id": r.ID, "ok": result}
			if err != nil {
				response = object{"id": r.ID, "error": fromError(err)}
			}
			writing.Lock()
			defer writing.Unlock()
			check(output.Encode(response))
		}()
	}
}
