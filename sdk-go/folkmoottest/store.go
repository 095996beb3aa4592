// Package folkmoottest starts a Folkmoot store for a test. It is experimental and may change in any release.
//
//	func TestReport(t *testing.T) {
//		store := folkmoottest.New(t)
//		t.Setenv("FOLKMOOT_ENDPOINTS", store.Endpoint())
//		// Start the code under test, then inject a fault.
//		store.LoseSessionOf("report")
//	}
//
// The package runs the program that FOLKMOOT_BINARY names, or else folkmoot from the PATH.
// The server does not run on Windows.
package folkmoottest

import (
	"bufio"
	"cmp"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/folkmoot/folkmoot/sdk-go/internal/environments"
)

// supervisor runs the member. As a separate process, it also cleans up after a test that panics or is killed.
//
//go:embed member.sh
var supervisor string

// Store is one member with the memory engine, on a free port of the loopback interface.
//
// A method that fails calls Fatal on the test, so call the methods from the test's goroutine.
type Store struct {
	test     testing.TB
	endpoint string

	mutex     sync.Mutex
	requests  io.WriteCloser
	responses *bufio.Reader
}

// New starts an empty store, and waits until it accepts clients.
// When the test ends, the member stops and its data is deleted.
func New(t testing.TB) *Store {
	t.Helper()
	store := &Store{test: t}
	if err := store.startSupervisor(); err != nil {
		t.Fatalf("folkmoottest: %v", err)
	}
	store.endpoint = store.request("start")
	return store
}

// Endpoint returns the address for clients, as host:port.
func (s *Store) Endpoint() string {
	return s.endpoint
}

// Stop kills the member, if it runs, so that connections are refused. Keys and leases are kept.
func (s *Store) Stop() {
	s.test.Helper()
	s.request("stop")
}

// Start starts a stopped member again, at the same endpoint.
func (s *Store) Start() {
	s.test.Helper()
	s.request("start")
}

// Restart stops the member and starts it again.
func (s *Store) Restart() {
	s.test.Helper()
	s.Stop()
	s.Start()
}

// Pause suspends the member until [Store.Resume]. As in a network partition, connections stay open and receive no data.
func (s *Store) Pause() {
	s.test.Helper()
	s.request("pause")
}

// Resume continues a paused member.
func (s *Store) Resume() {
	s.test.Helper()
	s.request("resume")
}

// LoseSessionOf revokes the lease of the session that holds name: a lock, an election, a job, or a key. It looks in
// the environment that FOLKMOOT_ENVIRONMENT names at the time of the call.
func (s *Store) LoseSessionOf(name string) {
	s.test.Helper()
	s.LoseSessionIn(os.Getenv(environments.Variable), name)
}

// LoseSessionIn is like [Store.LoseSessionOf] in this environment, or for "" in none.
func (s *Store) LoseSessionIn(environment, name string) {
	s.test.Helper()
	prefix, err := environments.PrefixOf(environment)
	if err != nil {
		s.test.Fatalf("folkmoottest: %v", err)
	}
	if strings.ContainsAny(name, "\n\x00") {
		s.test.Fatalf("folkmoottest: name must not contain a line break or a zero byte name=%q", name)
	}
	s.request("lose " + prefix + name)
}

func (s *Store) startSupervisor() error {
	if runtime.GOOS == "windows" {
		return errors.New("the server does not run on Windows, run these tests in WSL")
	}

	binary := cmp.Or(os.Getenv("FOLKMOOT_BINARY"), "folkmoot")
	process := exec.Command("/bin/sh", "-c", supervisor, "member.sh", binary)
	// Each request has its whole key, because a test may set the variable after the store has started.
	process.Env = append(os.Environ(), environments.Variable+"=")
	process.Stderr = os.Stderr
	requests, err := process.StdinPipe()
	if err != nil {
		return err
	}
	responses, err := process.StdoutPipe()
	if err != nil {
		return err
	}
	if err := process.Start(); err != nil {
		return err
	}

	s.requests = requests
	s.responses = bufio.NewReader(responses)
	s.test.Cleanup(func() {
		// The end of its input makes the supervisor clean up and exit.
		if err := errors.Join(requests.Close(), process.Wait()); err != nil {
			s.test.Errorf("folkmoottest: store was not cleaned up: %v", err)
		}
	})
	return nil
}

// request sends one line to the supervisor, and returns the text of its response.
func (s *Store) request(line string) string {
	s.test.Helper()
	s.mutex.Lock()
	defer s.mutex.Unlock()

	_, writeErr := fmt.Fprintln(s.requests, line)
	response, readErr := s.responses.ReadString('\n')
	if err := cmp.Or(writeErr, readErr); err != nil {
		s.test.Fatalf("folkmoottest: store is closed: %v", err)
	}

	status, text, _ := strings.Cut(strings.TrimSuffix(response, "\n"), " ")
	if status != "ok" {
		s.test.Fatalf("folkmoottest: %s", text)
	}
	return text
}
