// The load generator of bench/mqtt.py. It speaks MQTT 3.1.1 at QoS 1 and prints one JSON object at the end of each
// phase. Where the caller must act or measure first, it then waits for a line on standard input.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const concurrentConnects = 500

var (
	addresses   []string
	clients     = flag.Int("clients", 1000, "number of publishers, connections, sessions or devices")
	subscribers = flag.Int("subscribers", 4, "number of subscribers, each of which receives a part of the messages")
	window      = flag.Int("window", 10, "unacknowledged messages of each publisher")
	size        = flag.Int("size", 100, "payload size in bytes, at least 8")
	warmUp      = flag.Duration("warm-up", 5*time.Second, "time before the measurement")
	duration    = flag.Duration("duration", 15*time.Second, "length of the measurement")
	input       = bufio.NewReader(os.Stdin)
)

type figures map[string]any

func report(values figures) { check(json.NewEncoder(os.Stdout).Encode(values)) }

func waitForCaller() {
	_, err := input.ReadString('\n')
	check(err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// connect spreads clients over the nodes by their number.
func connect(number int, id string, clean bool, bufferSize int) *client {
	c, err := dial(addresses[number%len(addresses)], id, clean, bufferSize)
	check(err)
	return c
}

// forEach calls work for 0 to count-1, in at most `workers` goroutines.
func forEach(count, workers int, work func(number int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for worker := 0; worker < min(count, workers); worker++ {
		group.Go(func() {
			for number := int(next.Add(1)) - 1; number < count; number = int(next.Add(1)) - 1 {
				work(number)
			}
		})
	}
	group.Wait()
}

// prime passes a message through each node, so that work that a server does only once is not measured.
func prime() {
	for node := range addresses {
		name := fmt.Sprint("prime-", node)
		subscriber := connect(node, name, true, smallBuffer)
		check(subscriber.subscribe(name))
		check(sendToEach(addresses[node], []string{name}))
		subscriber.conn.SetDeadline(time.Now().Add(patience))
		_, err := subscriber.receive()
		check(err)
		subscriber.disconnect()
	}
	report(figures{})
	waitForCaller()
}

func main() {
	flag.Parse()
	run := map[string]func(){"throughput": throughput, "idle": idle, "sleeping": sleeping, "failover": failover}[flag.Arg(0)]
	if run == nil || flag.NArg() != 2 || *size < 8 || *clients < 1 || *window < 1 || *window > packetIDs {
		log.Fatal("usage: mqttload [OPTIONS] throughput|idle|sleeping|failover HOST:PORT[,...]")
	}
	addresses = strings.Split(flag.Arg(1), ",")
	prime()
	run()
}
