package folkmoot_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
)

func ExampleClient_Lead() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.Lead(ctx, "report", func(ctx context.Context, leadership *folkmoot.Leadership) error {
		// The store rejects this write if another replica leads by now.
		return leadership.Put(ctx, "reports/last", "done")
	})
	fmt.Println(err)
	// Output: <nil>
}

func ExampleClient_Lock() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	guard, err := client.Lock(ctx, "migration")
	if err != nil {
		log.Fatal(err)
	}
	defer guard.Unlock(ctx)

	_, err = client.TryLock(ctx, "migration")
	fmt.Println("taken:", errors.Is(err, folkmoot.ErrWouldBlock))
	// Output: taken: true
}

func ExampleClient_Every() {
	// A service would use signal.NotifyContext.
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.Every(ctx, "cleanup", "100ms", func(ctx context.Context, tick *folkmoot.Tick) error {
		defer stop()
		fmt.Println("attempt", tick.Attempt)
		return tick.Put(ctx, "cleaned-until", tick.Time.String())
	}, folkmoot.WithTimeLimit(time.Minute), folkmoot.WithGrace(10*time.Second))
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output: attempt 1
}

func ExampleClient_Shards() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.Shards(ctx, "mailboxes", 4, func(ctx context.Context, partition *folkmoot.Partition) error {
		if partition.Index == 3 {
			fmt.Println("owns the last partition")
			stop()
		}

		// The next owner starts after this function has returned, so it can still save its progress.
		<-ctx.Done()
		return partition.Put(context.WithoutCancel(ctx), fmt.Sprint("offsets/", partition.Index), "42")
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output: owns the last partition
}
