// A backend of the gateway, in Go: backend ENDPOINTS ID.
//
// It registers itself as an instance of the service "greeter". On SIGTERM it drains: it marks itself as draining in
// the registry so that it gets no new requests, finishes the requests in flight, and exits.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: backend ENDPOINTS ID")
	}
	id := os.Args[2]
	if err := serve(context.Background(), strings.Split(os.Args[1], ","), id); err != nil {
		log.Fatal(err)
	}
	fmt.Println("stopped", id)
}

func serve(ctx context.Context, endpoints []string, id string) error {
	terminated, stop := signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
	defer stop()

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "hello from %s, in Go\n", id)
	})}
	go server.Serve(listener)

	client, err := folkmoot.Connect(ctx, folkmoot.WithEndpoints(endpoints...))
	if err != nil {
		return err
	}
	defer client.Close()

	// The id stays the same after a restart, so the new process replaces the record of one that has crashed.
	registration, err := registry.Default(client).Register(ctx, "greeter", listener.Addr().String(),
		registry.WithID(id), registry.WithOnConflict(registry.Takeover))
	if err != nil {
		return err
	}
	fmt.Println("registered", id, "at", listener.Addr())

	<-terminated.Done()
	fmt.Println("draining", id)
	if err := registration.Drain(ctx, 2*time.Second); err != nil {
		return err
	}
	if err := server.Shutdown(ctx); err != nil {
		return err
	}
	return registration.Deregister(ctx)
}
