// The actor executes single operations of the SDK for the shared scenarios.
// testing/conformance/README.md describes the protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// object is a JSON object in a response.
type object = map[string]any

// operation executes one call. An error without a code of the contract is a fault of the actor.
// The context ends when the driver cancels the call, and also when the call returns.
type operation func(ctx context.Context, c *call) (any, error)

// operations is filled by the file of each recipe.
var operations = map[string]operation{}

// request is a call, or the cancellation of one.
type request struct {
	ID     uint64
	Op     string
	Args   args
	Save   string
	Cancel uint64
}

func main() {
	if err := serve(os.Stdin, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// serve executes calls concurrently until the input ends.
func serve(input io.Reader, output io.Writer) error {
	state := &actor{handles: map[string]any{}}
	requests := json.NewDecoder(input)
	requests.UseNumber()

	var mutex sync.Mutex // Guards the next two.
	responses := json.NewEncoder(output)
	running := map[uint64]context.CancelFunc{}

	for {
		var next request
		if err := requests.Decode(&next); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("invalid request: %w", err)
		}

		if next.Op == "" {
			mutex.Lock()
			if cancel, ok := running[next.Cancel]; ok {
				cancel()
			}
			mutex.Unlock()
			continue
		}

		ctx, cancel := context.WithCancel(context.Background())
		mutex.Lock()
		running[next.ID] = cancel
		mutex.Unlock()
		go func() {
			field, value := execute(ctx, state, next)
			cancel()

			mutex.Lock()
			defer mutex.Unlock()
			delete(running, next.ID)
			if err := responses.Encode(object{"id": next.ID, field: value}); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

// execute runs a call, and returns the field of the response that holds its outcome.
func execute(ctx context.Context, state *actor, r request) (field string, value any) {
	run, ok := operations[r.Op]
	if !ok {
		return "fault", "there is no operation " + r.Op
	}

	result, err := run(ctx, state.newCall(r))
	if err == nil {
		return "result", result
	}
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return "cancelled", true
	}
	if _, hasCode := errors.AsType[*store.Error](err); hasCode {
		return "error", showError(err)
	}
	return "fault", err.Error()
}

func showError(err error) object {
	failure, ok := errors.AsType[*store.Error](err)
	if !ok {
		return object{"text": fmt.Sprint(err)}
	}
	return object{
		"code":          string(failure.Code),
		"retryable":     failure.Retryable(),
		"maybe_applied": failure.MaybeApplied,
		"text":          err.Error(),
	}
}
