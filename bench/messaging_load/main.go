// The load generator of bench/messaging.py. After warming up, it prints a JSON object. The lines "send",
// "subscribe" and "work-CONCURRENCY" on standard input then run that step and print its figures. Any error ends the
// program. The generators in the other languages behave in the same way.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"logcluster.example/clients/go/logcluster"
)

var (
	topic   = flag.String("topic", "bench", "the topic, and the group")
	keys    = flag.Int("keys", 0, "different keys, or 0 for records without a key")
	size    = flag.Int("size", 1024, "bytes in a value")
	records = flag.Int("records", 300_000, "records to send")
	warmUp  = flag.Int("warm-up", 10_000, "records to send first")

	ctx = context.Background()
)

type client interface {
	send(key, value []byte)
	flush()
	// read yields each record's partition and offset.
	read(yield func(int, int64) bool)
}

type figures struct {
	Records int     `json:"records"`
	Seconds float64 `json:"seconds"`
}

func send(c client, count int) figures {
	value, names := make([]byte, *size), make([][]byte, max(*keys, 1))
	rand.Read(value)
	for i := range *keys {
		names[i] = fmt.Append(nil, "customer-", i)
	}
	start := time.Now()
	for i := range count {
		c.send(names[i%len(names)], value)
	}
	c.flush()
	return figures{count, time.Since(start).Seconds()}
}

func subscribe(c client, count int) figures {
	var start time.Time
	next, read := map[int]int64{}, 0
	for partition, offset := range c.read {
		if read == 0 {
			start = time.Now()
		}
		if offset != next[partition] {
			log.Fatalf("partition %d: got offset %d instead of %d", partition, offset, next[partition])
		}
		next[partition]++
		if read++; read == count {
			return figures{count, time.Since(start).Seconds()}
		}
	}
	panic("the subscription has ended")
}

// work finishes jobs with an empty handler. The time runs from the first job until all outcomes are stored.
func work(l library, concurrency, count int) figures {
	var start time.Time
	var handled atomic.Int64
	running, stop := context.WithCancel(ctx)
	defer stop()
	config := logcluster.WorkConfig{Topic: *topic, Group: fmt.Sprint(*topic, "-work-", concurrency), Concurrency: concurrency}
	check(logcluster.Work(running, l.client, logcluster.Bytes(), config, func(context.Context, *logcluster.Job[[]byte]) error {
		switch handled.Add(1) {
		case 1:
			start = time.Now()
		case int64(count):
			stop()
		}
		return nil
	}))
	return figures{count, time.Since(start).Seconds()}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	flag.Parse()
	open := map[string]func(string) client{"go": openLibrary, "franz-go": openFranz}[flag.Arg(0)]
	if open == nil || flag.NArg() != 2 || *records < 1 || min(*keys, *size, *warmUp) < 0 {
		log.Fatal("usage: messaging_load [OPTIONS] go|franz-go ADDRESS[,...]")
	}
	time.AfterFunc(10*time.Minute, func() { log.Fatal("the run has not finished in ten minutes") })
	c, output := open(flag.Arg(1)), json.NewEncoder(os.Stdout)
	check(output.Encode(send(c, *warmUp)))
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if input.Text() == "send" {
			check(output.Encode(send(c, *records)))
		} else if concurrency, ok := strings.CutPrefix(input.Text(), "work-"); ok {
			check(output.Encode(work(c.(library), must(strconv.Atoi(concurrency)), *warmUp+*records)))
		} else {
			check(output.Encode(subscribe(c, *warmUp+*records)))
		}
	}
}
