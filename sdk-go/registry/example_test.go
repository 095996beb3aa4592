package registry_test

import (
	"context"
	"fmt"
	"log"
	"os/signal"
	"syscall"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func ExampleRegistry_Register() {
	ctx := context.Background()
	terminated, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	// Close also deregisters the instance.
	defer client.Close()

	registration, err := registry.Default(client).Register(ctx, "greeter", "10.0.0.7:8080")
	if err != nil {
		log.Fatal(err)
	}

	<-terminated.Done()
	if err := registration.Drain(ctx, 2*time.Second); err != nil {
		log.Print(err)
	}
	// Stop the server here.
}

func ExampleRegistry_Subscribe() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	subscription, err := registry.Default(client).Subscribe(ctx, "greeter")
	if err != nil {
		log.Fatal(err)
	}
	defer subscription.Close()

	for {
		event, err := subscription.Next(ctx)
		if err != nil {
			log.Print(err)
			return
		}
		for _, instance := range event.Added {
			fmt.Println(instance.Addr(), instance.Health)
		}
	}
}
