// Lets testing/faults/silent_member.py call etcd's client for Go, with its default settings.
//
// It speaks the protocol of the actors in testing/conformance, but has only the operations on keys and one watch.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// callTimeout is the request timeout of the SDKs, and of etcdctl.
const callTimeout = 5 * time.Second

type request struct {
	ID   int
	Op   string
	Args struct {
		Endpoints  []string
		Key, Value string
	}
}

type object = map[string]any

type actor struct {
	client  *clientv3.Client
	changes clientv3.WatchChan
}

func (a *actor) run(call request) (result object, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	switch call.Op {
	case "hello":
		a.client, err = clientv3.New(clientv3.Config{Endpoints: call.Args.Endpoints})
	case "kv.get":
		_, err = a.client.Get(ctx, call.Args.Key)
	case "kv.put":
		_, err = a.client.Put(ctx, call.Args.Key, call.Args.Value)
	case "watch.open":
		a.changes = a.client.Watch(context.Background(), call.Args.Key)
	case "stream.next":
		return a.next()
	default:
		log.Fatalf("unknown operation op=%s", call.Op)
	}
	return object{}, err
}

func (a *actor) next() (object, error) {
	response, isOpen := <-a.changes
	if !isOpen {
		return nil, errors.New("the watch has ended")
	}
	events := []object{}
	for _, event := range response.Events {
		events = append(events, object{"value": string(event.Kv.Value)})
	}
	return object{"events": events}, response.Err()
}

func main() {
	var (
		self    actor
		writing sync.Mutex
		input   = json.NewDecoder(os.Stdin)
		output  = json.NewEncoder(os.Stdout)
	)
	for {
		var call request
		if input.Decode(&call) != nil {
			return
		}
		go func() {
			result, err := self.run(call)
			response := object{"id": call.ID, "result": result}
			if err != nil {
				response = object{"id": call.ID, "error": err.Error()}
			}

			writing.Lock()
			defer writing.Unlock()
			if err := output.Encode(response); err != nil {
				log.Fatal(err)
			}
		}()
	}
}
