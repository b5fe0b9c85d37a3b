// The load generator of bench/grpc_api.py. Once its load runs, it prints a JSON object. Each empty line on standard
// input then asks for the figures since the previous one. The line "stop" waits for the outstanding responses, and
// asks for the number of records that were acknowledged or read in each partition. Any error ends the program.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "logcluster.example/clients/go/logclusterv1"
)

var (
	topic    = flag.String("topic", "bench", "the topic")
	isStream = flag.Bool("stream", false, "use a stream instead of unary calls")
	payload  = flag.String("payload", "batch", "batch, records, or idempotent (records with a sequence)")
	batches  = flag.Int("batches", 1, "batches per message")
	inFlight = flag.Int("in-flight", 32, "produce requests per broker that await their responses")
	size     = flag.Int("size", 1024, "bytes in the value of each batch's only record")

	workers  sync.WaitGroup
	stopping atomic.Bool
	totals   []atomic.Int64 // records by partition
	meter    interval
)

// An interval counts the responses since the last sample.
type interval struct {
	sync.Mutex
	batches   int
	latencies []time.Duration
}

func (i *interval) add(batches int, since time.Time) {
	i.Lock()
	defer i.Unlock()
	i.batches += batches
	i.latencies = append(i.latencies, time.Since(since))
}

func (i *interval) sample(since time.Time) map[string]any {
	i.Lock()
	defer i.Unlock()
	count := len(i.latencies)
	figures := map[string]any{"seconds": time.Since(since).Seconds(), "batches": i.batches, "messages": count}
	if slices.Sort(i.latencies); count > 0 {
		figures["p50_ms"] = i.latencies[count/2].Seconds() * 1e3
		figures["p99_ms"] = i.latencies[count*99/100].Seconds() * 1e3
	}
	i.batches, i.latencies = 0, nil
	return figures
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

func checkDetail(detail *pb.ErrorDetail) {
	if detail != nil {
		log.Fatalf("%s: %s", detail.Name, detail.Message)
	}
}

func report(figures map[string]any) { check(json.NewEncoder(os.Stdout).Encode(figures)) }

func main() {
	flag.Parse()
	modes := map[string]func(pb.DataServiceClient, []int32){"produce": startProducers, "fetch": startFetchers}
	start := modes[flag.Arg(0)]
	if start == nil || flag.NArg() != 2 || min(*batches, *inFlight, *size) < 1 {
		log.Fatal("usage: grpc_load [OPTIONS] produce|fetch LEADER_OF_PARTITION_0[,...]")
	}
	leaders, led := strings.Split(flag.Arg(1), ","), map[string][]int32{}
	totals = make([]atomic.Int64, len(leaders))
	for partition, address := range leaders {
		led[address] = append(led[address], int32(partition))
	}
	for address, partitions := range led {
		connection := must(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials())))
		start(pb.NewDataServiceClient(connection), partitions)
	}
	report(map[string]any{})
	input := bufio.NewScanner(os.Stdin)
	for since := time.Now(); input.Scan() && input.Text() != "stop"; since = time.Now() {
		report(meter.sample(since))
	}
	stopping.Store(true)
	time.AfterFunc(time.Minute, func() { log.Fatal("responses are missing after a minute") })
	workers.Wait()
	records := make([]int64, len(totals))
	for partition := range totals {
		records[partition] = totals[partition].Load()
	}
	report(map[string]any{"records": records})
}
