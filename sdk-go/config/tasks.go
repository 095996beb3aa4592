package config

import (
	"context"
	"sync"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// tasks are the goroutines of one reader. Both the reader's Close and the client's Close end and await them.
type tasks struct {
	store   *store.Store
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running sync.WaitGroup
}

func newTasks(connection *store.Store) *tasks {
	ctx, cancel := context.WithCancelCause(connection.Context())
	return &tasks{store: connection, ctx: ctx, cancel: cancel}
}

// start runs a task. If the client is closed, it stops all tasks instead.
func (t *tasks) start(task func(context.Context)) {
	t.running.Add(1)
	hasStarted := t.store.Go(func(context.Context) {
		defer t.running.Done()
		task(t.ctx)
	})
	if !hasStarted {
		t.running.Done()
		t.stop()
	}
}

func (t *tasks) stop() { t.cancel(store.Errorf(store.Closed, "the configuration is closed")) }

// latest passes a value between goroutines. A slow receiver skips values, and never blocks the sender.
type latest[V any] struct {
	mutex    sync.Mutex
	value    V
	validity context.Context
	outdate  context.CancelFunc
}

// get returns the value, and a context that ends when the value is replaced.
func (l *latest[V]) get() (V, context.Context) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.validity == nil {
		l.validity, l.outdate = context.WithCancel(context.Background())
	}
	return l.value, l.validity
}

func (l *latest[V]) set(value V) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.value = value
	if l.validity != nil {
		l.outdate()
		l.validity = nil
	}
}
