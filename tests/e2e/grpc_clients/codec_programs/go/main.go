// See test_codecs_across_languages.py.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"reflect"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"exchange/shop"
	"logcluster.example/clients/go/logcluster"
	"logcluster.example/clients/go/registry"
)

type event = map[string]any

var (
	ctx   = context.Background()
	line  = &shop.Order_Line{Price: &shop.Money{CurrencyCode: "€", Cents: math.MaxInt64}, Serial: 1<<53 + 1}
	order = &shop.Order{
		Counts: map[string]int64{"a": -1}, Id: math.MaxUint64, Balance: math.MinInt64,
		PlacedAt: &timestamppb.Timestamp{Seconds: 1, Nanos: 2}, Lines: []*shop.Order_Line{line}, Note: new(""),
	}
	sample = event{"id": json.Number("18446744073709551615"), "balance": json.Number("-9007199254740993"), "count": 3.0}
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func write[T any](client *logcluster.Client, topic string, codec logcluster.Codec[T], value T) {
	producer := must(logcluster.NewProducer(ctx, client, topic, codec))
	must(producer.Send(ctx, logcluster.Record[T]{Key: []byte("go"), Value: value}).Wait(ctx))
}

func read[T any](client *logcluster.Client, topic string, codec logcluster.Codec[T], isExpected func(T) bool) {
	subscription := must(logcluster.Subscribe(ctx, client, codec, logcluster.SubscribeConfig{Topics: []string{topic}}))
	defer subscription.Close()
	for message, err := range subscription.Messages(ctx) {
		key := string(must(message, err).Key)
		if fmt.Println(topic, key, isExpected(message.Value)); key == "end" {
			return
		}
	}
}

func printName(_ any, err error) {
	failure, _ := errors.AsType[*logcluster.Error](err)
	fmt.Println(string(failure.Name))
}

func main() {
	action, address, url, caFile, passwordFile, schema := os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6]
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(caFile)))
	schemas := must(registry.New(registry.Config{URL: url, TLS: &tls.Config{RootCAs: roots}, User: "root", PasswordFile: passwordFile}))
	client := must(logcluster.Connect(ctx, logcluster.Config{Address: address, User: "root", Password: string(must(os.ReadFile(passwordFile)))}))
	defer client.Close()
	if action == "write" {
		write(client, "orders", must(registry.Protobuf[*shop.Order](ctx, schemas, registry.Options{Topic: "orders"})), order)
		write(client, "lines", must(registry.Protobuf[*shop.Order_Line](ctx, schemas, registry.Options{Topic: "lines"})), line)
		write(client, "events", must(registry.JSON[event](ctx, schemas, schema, registry.Options{Topic: "events"})), sample)
		printName(registry.Protobuf[*shop.Money](ctx, schemas, registry.Options{Topic: "orders"}))
		printName(registry.Protobuf[*shop.Order](ctx, schemas, registry.Options{Topic: "other", Mode: registry.LookUp}))
		printName(registry.JSON[event](ctx, schemas, "", registry.Options{Topic: "orders"}))
		return
	}
	orders := must(registry.Protobuf[*shop.Order](ctx, schemas, registry.Options{Topic: "orders", Mode: registry.ReadOnly}))
	read(client, "orders", orders, func(value *shop.Order) bool { return proto.Equal(value, order) })
	read(client, "lines", registry.ProtobufReader[*shop.Order_Line](), func(value *shop.Order_Line) bool { return proto.Equal(value, line) })
	read(client, "events", registry.JSONReader[event](), func(value event) bool { return reflect.DeepEqual(value, sample) })
	// Both messages are the first of their files, so only the subject's versions tell them apart.
	money := must(registry.Protobuf[*shop.Money](ctx, schemas, registry.Options{Topic: "orders", Mode: registry.ReadOnly}))
	writer := must(registry.Protobuf[*shop.Order](ctx, schemas, registry.Options{Topic: "orders", Mode: registry.LookUp}))
	_, err := money.Decode(must(writer.Encode(&shop.Order{})))
	fmt.Println(err)
}
