package folkmoottest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
)

// patience limits a wait that must end.
const patience = time.Minute

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T, store *folkmoottest.Store) *folkmoot.Client {
	t.Helper()
	client, err := folkmoot.Connect(t.Context(),
		folkmoot.WithEndpoints(store.Endpoint()), folkmoot.WithRequestTimeout(patience))
	check(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func TestKeysSurviveAStopAndAPause(t *testing.T) {
	store := folkmoottest.New(t)
	keys := connect(t, store).KV()
	_, err := keys.Put(t.Context(), "key", "value")
	check(t, err)

	store.Stop()
	if _, err := net.Dial("tcp", store.Endpoint()); err == nil {
		t.Fatal("a stopped member accepted a connection")
	}
	store.Start()
	_, err = keys.Get(t.Context(), "key")
	check(t, err)

	// The signal takes a moment to stop all threads of the member.
	store.Pause()
	for deadline := time.Now().Add(patience); err == nil; {
		if time.Now().After(deadline) {
			t.Fatal("a paused member keeps responding")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		_, err = keys.Get(ctx, "key")
		cancel()
	}

	store.Resume()
	response, err := keys.Get(t.Context(), "key")
	check(t, err)
	if response.Count != 1 {
		t.Fatal("the key is gone")
	}
}

func TestALostSessionEndsItsLock(t *testing.T) {
	for _, environment := range []string{"", "prod"} {
		t.Setenv("FOLKMOOT_ENVIRONMENT", environment)
		loseLock(t)
	}
}

func loseLock(t *testing.T) {
	store := folkmoottest.New(t)
	guard, err := connect(t, store).Lock(t.Context(), "import")
	check(t, err)

	store.LoseSessionOf("import")
	select {
	case <-guard.Context().Done():
	case <-time.After(patience):
	}
	cause := context.Cause(guard.Context())
	if !errors.Is(cause, folkmoot.ErrNotHeld) && !errors.Is(cause, folkmoot.ErrSessionLost) {
		t.Fatalf("the lock was not lost: %v", cause)
	}
}

func TestAStoreEndsWithItsTestEvenIfPaused(t *testing.T) {
	folder := t.TempDir()
	t.Setenv("TMPDIR", folder)
	var endpoint string
	t.Run("user", func(t *testing.T) {
		store := folkmoottest.New(t)
		endpoint = store.Endpoint()
		store.Pause()
	})

	if _, err := net.Dial("tcp", endpoint); err == nil {
		t.Error("the member still listens")
	}
	left, err := os.ReadDir(folder)
	check(t, err)
	if len(left) > 0 {
		t.Errorf("data is left: %v", left)
	}
}

// failingTest records the message of Fatalf.
type failingTest struct {
	testing.TB
	message chan string
}

func (f failingTest) Fatalf(format string, arguments ...any) {
	f.message <- fmt.Sprintf(format, arguments...)
	runtime.Goexit()
}

func TestAMissingServerFailsTheTestWithAdvice(t *testing.T) {
	t.Setenv("FOLKMOOT_BINARY", "/no/such/folkmoot")
	test := failingTest{TB: t, message: make(chan string)}
	go func() {
		defer close(test.message)
		folkmoottest.New(test)
	}()
	if message := <-test.message; !strings.Contains(message, "set FOLKMOOT_BINARY") {
		t.Fatalf("message=%q", message)
	}
}
