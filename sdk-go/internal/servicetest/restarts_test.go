package servicetest

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

const (
	loadWorkers = 8
	callTime    = 20 * time.Millisecond
	drainGrace  = 2 * time.Second
)

// load calls a service without a pause.
type load struct {
	calls      atomic.Int64
	failures   atomic.Int64
	lastError  atomic.Value
	responders sync.Map
}

// run ends with ctx, which cancels no open call.
func (l *load) run(ctx context.Context, call caller) {
	for ctx.Err() == nil {
		id, err := call(context.WithoutCancel(ctx))
		l.calls.Add(1)
		l.responders.Store(id, true)
		if err != nil {
			l.failures.Add(1)
			l.lastError.Store(err.Error())
		}
	}
}

// restartUnderLoad replaces each backend in turn, in several rounds. It returns the number of failed calls.
func restartUnderLoad(f *fixture, p protocol, rounds int, beforeStop func(backend)) int64 {
	started := 0
	start := func() backend {
		started++
		id := fmt.Sprint(started)
		return f.start(p, id, func() (string, error) {
			time.Sleep(callTime)
			return id, nil
		})
	}
	backends := []backend{start(), start(), start()}

	var traffic load
	var workers sync.WaitGroup
	ctx, stop := context.WithCancel(f.ctx)
	call := p.dial(f, registry.RoundRobin)
	for range loadWorkers {
		workers.Go(func() { traffic.run(ctx, call) })
	}
	awaitCalls := func(b backend) {
		f.await("a response of "+b.ID(), func() bool {
			_, hasResponded := traffic.responders.Load(b.ID())
			return hasResponded
		})
	}

	for range rounds {
		for index, old := range backends {
			awaitCalls(old)
			beforeStop(old)
			old.stop()
			f.ok(old.Deregister(f.ctx))
			backends[index] = start()
			awaitCalls(backends[index])
		}
	}
	stop()
	workers.Wait()

	f.Logf("rounds=%d instances=%d calls=%d failed=%d last_error=%v",
		rounds, len(backends), traffic.calls.Load(), traffic.failures.Load(), traffic.lastError.Load())
	return traffic.failures.Load()
}

func TestR4_RollingRestartsWithADrainFailNoCall(t *testing.T) {
	rounds := 1
	if isNightly {
		rounds = 10
	}
	forEachProtocol(t, func(f *fixture, p protocol) {
		f.equal(restartUnderLoad(f, p, rounds, func(b backend) { f.ok(b.Drain(f.ctx, drainGrace)) }), int64(0))
	})
}

// This is the control of the test above.
func TestR4_RollingRestartsWithoutADrainFailCalls(t *testing.T) {
	const rounds = 10
	forEachProtocol(t, func(f *fixture, p protocol) {
		f.equal(restartUnderLoad(f, p, rounds, func(backend) {}) > 0, true)
	})
}
