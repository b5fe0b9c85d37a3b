// Command load is the load generator of bench/matrix for the Go library and for the Kafka, AMQP, MQTT and SQS
// protocols. steps.py describes its arguments, its input and its output.
package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// window limits the unconfirmed messages of clients that have no buffer of their own.
const window = 1000

var ctx = context.Background()

type access struct {
	Addresses      []string
	CAFile         string `json:"ca_file"`
	User, Password string
	KeyID          string `json:"key_id"`
	Secret         string
}

// tls returns nil for plaintext.
func (a access) tls() *tls.Config {
	if a.CAFile == "" {
		return nil
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(a.CAFile)))
	return &tls.Config{RootCAs: roots}
}

// A step is a request, and the meter of its work.
type step struct {
	Action, Name, Group, Input string
	Limit                      int64
	Seconds                    float64
	Callers, Keys              int
	DelayMs                    int `json:"delay_ms"`
	Settings                   map[string]*string

	values [][]byte
	count  atomic.Int64
	begin  sync.Once
	start  time.Time
}

// add counts finished records, and reports whether more are wanted. The first call starts the clock.
func (s *step) add(records int) bool {
	s.begin.Do(func() { s.start = time.Now() })
	return s.count.Add(int64(records)) < s.Limit && time.Since(s.start).Seconds() < s.Seconds
}

func (s *step) key() []byte {
	return strconv.AppendInt([]byte("customer-"), int64(rand.IntN(s.Keys)), 10)
}

func (s *step) value() []byte { return s.values[rand.IntN(len(s.values))] }

// repeat calls a function for one record at a time, until the step is over.
func (s *step) repeat(call func()) {
	for call(); s.add(1); call() {
	}
}

// pipeline sends until the step is over, with a window of unconfirmed messages.
func pipeline[T any](s *step, send func() T, wait func(T)) {
	unconfirmed := make(chan T, window)
	go func() {
		s.repeat(func() { unconfirmed <- send() })
		close(unconfirmed)
	}()
	for sent := range unconfirmed {
		wait(sent)
	}
}

// concurrently runs the step's callers.
func (s *step) concurrently(caller func(number int)) {
	var callers sync.WaitGroup
	for number := range s.Callers {
		callers.Go(func() { caller(number) })
	}
	callers.Wait()
}

// An order has the next offset of each partition.
type order map[int32]int64

func (o order) check(partition int32, offset int64) {
	if offset < o[partition] {
		log.Fatalf("partition %d is out of order at offset %d", partition, offset)
	}
	o[partition] = offset + 1
}

type actions map[string]func(*step)

var interfaces = map[string]func(access) actions{
	"go": libraryActions, "kafka": kafkaActions, "amqp": amqpActions, "mqtt": mqttActions, "sqs": sqsActions,
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	var a access
	check(json.Unmarshal([]byte(os.Args[2]), &a))
	known, output := interfaces[os.Args[1]](a), json.NewEncoder(os.Stdout)
	check(output.Encode(struct{}{}))
	for input := json.NewDecoder(bufio.NewReader(os.Stdin)); ; {
		s := &step{start: time.Now()}
		err := input.Decode(s)
		if err == io.EOF {
			return
		}
		check(err)
		s.values = bytes.Split(bytes.TrimSpace(must(os.ReadFile(s.Input))), []byte("\n"))
		known[s.Action](s)
		check(output.Encode(map[string]any{"count": s.count.Load(), "seconds": time.Since(s.start).Seconds()}))
	}
}
