package folkmoot_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
)

func ExampleClient_NewSession() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx, folkmoot.WithNamespace("shop/"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	session, err := client.NewSession(ctx, folkmoot.WithTTL(30*time.Second))
	if err != nil {
		log.Fatal(err)
	}

	// The store deletes this key when the session ends.
	if _, err := client.KV().Put(ctx, "workers/1", "idle", clientv3.WithLease(session.Lease())); err != nil {
		log.Fatal(err)
	}
	if err := session.Close(ctx); err != nil {
		log.Fatal(err)
	}

	fmt.Println(session.State(), errors.Is(session.Check(), folkmoot.ErrClosed))
	// Output: closed true
}
