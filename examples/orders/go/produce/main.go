package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"logcluster.example/clients/go/logcluster"
)

type Order struct {
	ID       int    `json:"id"`
	Customer string `json:"customer"`
}

func main() {
	ctx := context.Background()
	client, err := logcluster.Connect(ctx, logcluster.Config{Address: os.Args[1]})
	check(err)
	orders, err := logcluster.NewProducer(ctx, client, "orders", logcluster.JSON[Order]())
	check(err)
	for id := range 10 {
		order := Order{ID: id, Customer: fmt.Sprint("customer-", id%3)}
		orders.Send(ctx, logcluster.Record[Order]{Key: []byte(order.Customer), Value: order})
	}
	check(client.Close()) // waits until every order is stored
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
