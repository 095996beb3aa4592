package folkmoot_test

import (
	"log"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
)

// wholeRun owns the store of the examples, which have no test. The store ends with the process.
type wholeRun struct {
	testing.TB
	cleanups []func()
}

func (*wholeRun) Helper()                             {}
func (*wholeRun) Fatalf(format string, values ...any) { log.Fatalf(format, values...) }
func (*wholeRun) Errorf(format string, values ...any) { log.Fatalf(format, values...) }
func (r *wholeRun) Cleanup(cleanup func())            { r.cleanups = append(r.cleanups, cleanup) }

func (r *wholeRun) exit(status int) {
	for _, cleanup := range r.cleanups {
		cleanup()
	}
	os.Exit(status)
}

// TestMain also checks that no goroutine outlives the clients.
func TestMain(m *testing.M) {
	run := new(wholeRun)
	if err := os.Setenv("FOLKMOOT_ENDPOINTS", folkmoottest.New(run).Endpoint()); err != nil {
		log.Fatal(err)
	}
	goleak.VerifyTestMain(m, goleak.Cleanup(run.exit))
}
