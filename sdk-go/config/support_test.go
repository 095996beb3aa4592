package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	patience     = time.Minute
	pollInterval = 10 * time.Millisecond
	// badSize fits the type, but refuseBadSize rejects it.
	badSize = 13
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type shop struct {
	Size     int
	Password string
}

func refuseBadSize(_ context.Context, _, next *shop) error {
	if next.Size == badSize {
		return fmt.Errorf("pool refuses %+v", *next)
	}
	return nil
}

// world is a member, with the command line as the publisher of the namespace shop.
type world struct {
	*testing.T
	member *folkmoottest.Store
	client *folkmoot.Client
	log    *os.File
	// login holds the flags of the command line once authentication is enabled.
	login []string
}

func newWorld(t *testing.T) *world {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	w := &world{T: t, member: folkmoottest.New(t), log: log}
	t.Cleanup(func() {
		t.Log(w.logged())
		log.Close()
	})
	w.client = w.connect()
	return w
}

func (w *world) connect(options ...folkmoot.Option) *folkmoot.Client {
	logger := slog.New(slog.NewTextHandler(w.log, nil))
	options = append(options, folkmoot.WithEndpoints(w.member.Endpoint()), folkmoot.WithLogger(logger))
	client, err := folkmoot.Connect(w.Context(), options...)
	must(w, err)
	w.Cleanup(func() { client.Close() })
	return client
}

func (w *world) logged() string { return readOnlyMatch(w, w.log.Name()) }

func (w *world) command(words string, more ...string) *exec.Cmd {
	command := exec.CommandContext(w.Context(), cmp.Or(os.Getenv("FOLKMOOT_BINARY"), "folkmoot"), w.login...)
	command.Args = append(append(command.Args, strings.Fields(words)...), more...)
	command.Env = append(os.Environ(), "FOLKMOOT_ENDPOINTS="+w.member.Endpoint())
	return command
}

// run returns the standard output of a command that must succeed.
func (w *world) run(words string, more ...string) string {
	w.Helper()
	command := w.command(words, more...)
	var complaints strings.Builder
	command.Stderr = &complaints
	output, err := command.Output()
	if err != nil {
		w.Fatalf("%s: %v: %s%s", words, err, output, &complaints)
	}
	return strings.TrimSpace(string(output))
}

// refused returns all output of a command that must fail.
func (w *world) refused(words string) string {
	w.Helper()
	output, err := w.command(words).CombinedOutput()
	if err == nil {
		w.Fatalf("%s has succeeded: %s", words, output)
	}
	return string(output)
}

// startRustReader runs the command line as a reader in a rolling restart, with the id rust.
func (w *world) startRustReader(flags ...string) {
	rust := w.command("config exec shop --id rust --prefix SHOP_ --min-uptime 50ms", append(flags, "--", "sleep", "600")...)
	rust.Cancel = func() error { return rust.Process.Signal(os.Interrupt) }
	rust.Stderr = w.log
	must(w, rust.Start())
	w.Cleanup(func() { rust.Wait() })
}

func (w *world) tryWatch(id string, options ...Option) (*Reader[shop], error) {
	return Watch[shop](w.Context(), w.client, "shop", append(options, WithID(id))...)
}

func (w *world) watch(id string, options ...Option) *Reader[shop] {
	w.Helper()
	reader, err := w.tryWatch(id, options...)
	must(w, err)
	return reader
}

func (w *world) eventually(what string, holds func() bool) {
	w.Helper()
	for start := time.Now(); !holds(); time.Sleep(pollInterval) {
		if time.Since(start) > patience {
			w.Fatalf("timed out waiting for %s", what)
		}
	}
}

// awaitReport waits until a reader reports this phase and this accepted release.
func (w *world) awaitReport(id string, step phase, release int64) (found *report) {
	w.Helper()
	w.eventually(fmt.Sprintln("the report", id, step, release), func() bool {
		reports, _, _ := readReports(w.Context(), store.Of(w.client), "shop")
		for _, r := range reports {
			if r.ID == id && r.Phase == step && r.Release == release {
				found = r
			}
		}
		return found != nil
	})
	return found
}

func (w *world) awaitSize(reader *Reader[shop], size int) {
	w.Helper()
	w.eventually(fmt.Sprintln("the size", size), func() bool { return reader.Current().Size == size })
}

func (w *world) expectStart(reader *Reader[shop], source Source, size int) {
	w.Helper()
	first := awaitEvent(w, reader, Changed)
	equal(w, []any{first.Source, first.New.Size}, []any{source, size})
}

func awaitEvent[T any](t testing.TB, reader *Reader[T], kind EventKind) Event[T] {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for event := range reader.Events(ctx) {
		if event.Kind == kind {
			return event
		}
	}
	t.Fatalf("no event %s", kind)
	return Event[T]{}
}

// manualChecks is a change callback whose calls for sizes above 1 return the next value of the channel.
func manualChecks(outcomes <-chan error) Option {
	return WithOnChange(func(ctx context.Context, _, next *shop) error {
		if next.Size <= 1 {
			return nil
		}
		select {
		case err := <-outcomes:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

func readOnlyMatch(t testing.TB, pattern string) string {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	must(t, err)
	equal(t, len(paths), 1)
	text, err := os.ReadFile(paths[0])
	must(t, err)
	return string(text)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[V any](t testing.TB, got, want V) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func contains(t testing.TB, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Fatalf("%q lacks %q", text, part)
	}
}

func lacks(t testing.TB, text, part string) {
	t.Helper()
	if strings.Contains(text, part) {
		t.Fatalf("%q contains %q", text, part)
	}
}

func failsWith(t testing.TB, err, code error, part string) {
	t.Helper()
	if !errors.Is(err, code) {
		t.Fatalf("got %v, want %v", err, code)
	}
	contains(t, err.Error(), part)
}
