// Command load writes to replicated logs of a system under test.
//
// It creates the logs, prints {}, and answers each line of its input with a JSON object: a step
// (see measure.go) with its result, "count" with the number of stored records, and "delete" with {}.
// Any failed write ends the program.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime"
	"runtime/debug"
	"time"
)

const (
	replicas = 3
	patience = 60 * time.Second
)

var ctx = context.Background()

// A target describes the logs to create. Its driver reports acknowledgements in the order of sending.
type target struct {
	addresses    []string
	name         string
	setting      string
	fsync        bool
	logs         int
	consume      bool
	acknowledged func(records int)
}

// A driver is also a writer, a service or both.
type driver interface {
	count() int64
	delete()
}

var drivers = map[string]func(target) driver{
	"amqp": openQueues, "kafka": openKafka, "nats": openNats, "rabbitmq": openRabbit, "redis": openRedis,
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

// retry repeats a setup call while the cluster is still forming.
func retry(call func() error) {
	deadline := time.Now().Add(patience)
	for err := call(); err != nil; err = call() {
		if time.Now().After(deadline) {
			check(err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func replicated(found int) error {
	if found != replicas {
		return fmt.Errorf("the log has %d replicas instead of %d", found, replicas)
	}
	return nil
}

func main() {
	name := flag.String("driver", "", "amqp, kafka, nats, rabbitmq or redis")
	setting := flag.String("setting", "", "KEY=VALUE for a Kafka topic")
	fsync := flag.Bool("fsync", false, "wait for fsync, where the client chooses that")
	logs := flag.Int("logs", 1, "partitions (kafka) or queues (amqp) that callers write to")
	consume := flag.Bool("consume", false, "give each queue an acknowledging consumer (amqp)")
	flag.Parse()
	open, known := drivers[*name]
	if !known || flag.NArg() == 0 || *logs < 1 {
		log.Fatal("usage: load -driver=NAME ADDRESS...")
	}
	// The pacing goroutine holds a processor while it sleeps. Rare collections leave the cores to the servers.
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 1)
	debug.SetGCPercent(800)

	meter := newMeter(systemClock{time.Now()})
	system := open(target{
		flag.Args(), fmt.Sprint("compare-", os.Getpid()), *setting, *fsync, *logs, *consume, meter.acknowledged,
	})
	output := json.NewEncoder(os.Stdout)
	check(output.Encode(struct{}{}))
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var next step
		var answer any = struct{}{}
		watchdog := time.AfterFunc(patience, func() { log.Fatal("the servers did not answer in time") })
		switch input.Text() {
		case "count":
			answer = map[string]int64{"stored": system.count()}
		case "delete":
			system.delete()
		default:
			check(json.Unmarshal(input.Bytes(), &next))
			watchdog.Reset(next.end() + patience)
			answer = meter.run(system, next)
		}
		watchdog.Stop()
		check(output.Encode(answer))
	}
}
