// Httpserver is a net/http service with a registration, a typed configuration, a leader and a job. It shows the order in
// which to start and stop them, so that a rolling restart fails no request.
//
//	FOLKMOOT_ENDPOINTS=127.0.0.1:2379 go run . -addr 127.0.0.1:8080
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/config"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// The whole shutdown must fit into your supervisor's grace period, which is 30 s in Kubernetes.
const (
	jobGrace     = 5 * time.Second
	drainGrace   = 2 * time.Second
	requestGrace = 10 * time.Second
)

type Settings struct {
	Greeting string `json:"greeting"`
}

func main() {
	addr := flag.String("addr", "127.0.0.1:8080", "listen on this `host:port`, which callers must be able to reach")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := serve(ctx, *addr); err != nil {
		log.Fatal(err)
	}
}

// serve runs the service until ctx ends or one of its parts fails.
func serve(ctx context.Context, addr string) error {
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()

	// Load the configuration before the first request can arrive.
	settings, err := config.Watch[Settings](ctx, client, "greeter", config.WithDefaults(Settings{Greeting: "hello"}))
	if err != nil {
		return err
	}
	defer settings.Close()

	// Listen before you register, because callers connect as soon as they see the address.
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	running, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	server := &http.Server{Handler: greet(settings.Current), ReadHeaderTimeout: 5 * time.Second}
	defer server.Close()
	go func() { fail(server.Serve(listener)) }()

	registration, err := registry.Default(client).Register(ctx, "greeter", listener.Addr().String())
	if err != nil {
		return err
	}

	// At the signal, the leader resigns and the job finishes its run, so other replicas take over before the drain.
	var work sync.WaitGroup
	work.Go(func() { fail(client.Lead(running, "greeter/leader", lead)) })
	work.Go(func() { fail(client.Every(running, "greeter/report", "1s", report, folkmoot.WithGrace(jobGrace))) })
	work.Wait()

	var failure error
	if ctx.Err() == nil {
		failure = context.Cause(running)
	}
	return errors.Join(failure, shutDown(server, registration))
}

// shutDown keeps serving until callers have seen the drain, lets open requests finish, and then deregisters.
func shutDown(server *http.Server, registration *registry.Registration) error {
	// The signal's context has already ended, and would cut each step short.
	ctx := context.Background()
	drainErr := registration.Drain(ctx, drainGrace)

	finishing, cancel := context.WithTimeout(ctx, requestGrace)
	defer cancel()
	shutdownErr := server.Shutdown(finishing)

	return errors.Join(drainErr, shutdownErr, registration.Deregister(ctx))
}

// greet responds to the name in the request's body.
func greet(current func() *Settings) http.HandlerFunc {
	const nameBytesMax = 100
	return func(w http.ResponseWriter, r *http.Request) {
		name, err := io.ReadAll(http.MaxBytesReader(w, r.Body, nameBytesMax))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		fmt.Fprintf(w, "%s %s\n", current().Greeting, name)
	}
}

// lead runs in one replica at a time. It must return when ctx ends.
func lead(ctx context.Context, _ *folkmoot.Leadership) error {
	log.Print("leading")
	<-ctx.Done()
	return context.Cause(ctx)
}

// report runs once per tick, among all replicas.
func report(ctx context.Context, tick *folkmoot.Tick) error {
	return tick.Put(ctx, "greeter/last-report", tick.Time.Format(time.RFC3339))
}
