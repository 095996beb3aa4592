package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func await(t *testing.T, what string, hasHappened func() bool) {
	t.Helper()
	for begun := time.Now(); !hasHappened(); time.Sleep(10 * time.Millisecond) {
		if time.Since(begun) > time.Minute {
			t.Fatal("timed out while waiting for", what)
		}
	}
}

func connect(t *testing.T) (context.Context, *folkmoot.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	t.Setenv("FOLKMOOT_ENDPOINTS", folkmoottest.New(t).Endpoint())
	client := must(folkmoot.Connect(ctx))
	t.Cleanup(func() { client.Close() })
	return ctx, client
}

// openRequest returns once the handler is waiting for the body. finish sends it, and returns the response.
func openRequest(addr string) (finish func() string) {
	conn := must(net.Dial("tcp", addr))
	responses := bufio.NewReader(conn)
	must(io.WriteString(conn, "POST / HTTP/1.1\r\nHost: greeter\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n"))
	must(http.ReadResponse(responses, nil))

	return func() string {
		defer conn.Close()
		must(io.WriteString(conn, "Ada"))
		response := must(http.ReadResponse(responses, nil))
		return string(must(io.ReadAll(response.Body)))
	}
}

func TestExampleResignsDrainsFinishesRequestsAndThenDeregisters(t *testing.T) {
	ctx, client := connect(t)
	binary := cmp.Or(os.Getenv("FOLKMOOT_BINARY"), "folkmoot")
	must(exec.Command(binary, "config", "set", "greeter", "greeting", "welcome").Output())
	exists := func(prefix string, options ...clientv3.OpOption) bool {
		return must(client.KV().Get(ctx, prefix, append(options, clientv3.WithPrefix())...)).Count > 0
	}

	running, stop := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() { served <- serve(running, "127.0.0.1:0") }()
	await(t, "the leader and the job", func() bool { return exists("greeter/leader/") && exists("greeter/last-report") })
	instances := must(registry.Default(client).Subscribe(ctx, "greeter"))
	addr := must(instances.Next(ctx)).Added[0].Addr()
	finishRequest := openRequest(addr)

	stopped := time.Now()
	stop()
	drain := must(instances.Next(ctx))
	if len(drain.Updated) != 1 || drain.Updated[0].Health != registry.Draining {
		t.Fatalf("got %+v, want a drain", drain)
	}
	await(t, "the listener to close", func() bool {
		conn, err := net.Dial("tcp", addr)
		return err != nil || conn.Close() != nil
	})

	if exists("greeter/leader/", clientv3.WithRev(drain.Revision)) {
		t.Error("still leading during the drain")
	}
	if time.Since(stopped) < drainGrace {
		t.Error("refused a connection during the drain")
	}
	if !exists("services/") {
		t.Error("deregistered with a request still open")
	}
	if response := finishRequest(); response != "welcome Ada\n" {
		t.Errorf("got the response %q", response)
	}
	if err := <-served; err != nil || exists("services/") {
		t.Errorf("unclean stop error=%v", err)
	}
}

func TestExampleStopsIfItsLeaderCannotRun(t *testing.T) {
	ctx, client := connect(t)
	must(client.KV().Put(ctx, "greeter/leader/blocker", "a key without a lease"))

	if err := serve(ctx, "127.0.0.1:0"); !errors.Is(err, folkmoot.ErrConflict) {
		t.Errorf("got the error %v, want a conflict", err)
	}
}
