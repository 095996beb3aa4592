// Command resident is an application with etcd's client for Go that keeps running while its store is replaced. It logs
// in, holds the lock "go", and copies each value of the key "ping" to "pong" under that lock. It prints the values, and
// exits at the first error.
//
//	resident ENDPOINT USER PASSWORD
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
)

const (
	sessionSeconds = 600
	// The default grows with the pause, which only prolongs the test.
	reconnectDelay = 100 * time.Millisecond
)

func main() {
	ctx := context.Background()
	config := clientv3.Config{
		Endpoints:   []string{os.Args[1]},
		Username:    os.Args[2],
		Password:    os.Args[3],
		DialOptions: []grpc.DialOption{grpc.WithBackoffMaxDelay(reconnectDelay)},
	}
	client, err := clientv3.New(config)
	check(err)
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionSeconds))
	check(err)
	lock := concurrency.NewMutex(session, "go")
	check(lock.Lock(ctx))

	// A client logs in again when it reopens a stream. This one has none, so it sends its old token to the new store.
	writer, err := clientv3.New(config)
	check(err)

	for response := range client.Watch(ctx, "ping", clientv3.WithRev(1)) {
		check(response.Err())
		for _, event := range response.Events {
			value := string(event.Kv.Value)
			written, err := writer.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut("pong", value)).Commit()
			check(err)
			if !written.Succeeded {
				log.Fatal("lock was lost")
			}
			_, err = client.KeepAliveOnce(ctx, session.Lease())
			check(err)
			fmt.Printf("ping\n%s\n", value)
		}
	}
	log.Fatal("watch has ended")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
