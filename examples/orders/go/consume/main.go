package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"

	"logcluster.example/clients/go/logcluster"
)

type Order struct {
	ID       int    `json:"id"`
	Customer string `json:"customer"`
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	client, err := logcluster.Connect(ctx, logcluster.Config{Address: os.Args[1]})
	check(err)
	orders, err := logcluster.Subscribe(ctx, client, logcluster.JSON[Order](),
		logcluster.SubscribeConfig{Topics: []string{"orders"}, Group: "billing"})
	check(err)
	for order, err := range orders.Messages(ctx) {
		check(err)
		fmt.Println("order", order.Value.ID, "for", order.Value.Customer)
	}
	check(client.Close()) // commits, and leaves the group
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
