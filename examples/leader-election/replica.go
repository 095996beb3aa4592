// A replica of the job, in Go: replica ENDPOINTS NAME.
//
// One replica is the leader and does the job: it writes the next report number at regular intervals. Each write is a
// transaction guarded by the leadership, so the store rejects it if another replica has become leader.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
)

const (
	election = "example/report/leader"
	last     = "example/report/last"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: replica ENDPOINTS NAME")
	}
	name := os.Args[2]

	ctx := context.Background()
	client, err := folkmoot.Connect(ctx, folkmoot.WithEndpoints(os.Args[1]))
	if err != nil {
		log.Fatal(err)
	}

	// Lead campaigns again after each loss, and then calls the function again.
	fmt.Println("waiting", name)
	err = client.Lead(ctx, election, func(ctx context.Context, leadership *folkmoot.Leadership) error {
		fmt.Printf("leading token=%v\n", leadership.Token())
		err := writeReports(ctx, client, name, leadership)
		fmt.Printf("rejected token=%v %v\n", leadership.Token(), err)
		fmt.Println("waiting", name)
		return err
	}, folkmoot.WithOwner(name), folkmoot.WithTTL(5*time.Second))
	log.Fatal(err)
}

// writeReports writes consecutive report numbers until a call fails. A loss cancels ctx.
func writeReports(ctx context.Context, client *folkmoot.Client, name string, leadership *folkmoot.Leadership) error {
	for {
		response, err := client.KV().Get(ctx, last)
		if err != nil {
			return err
		}
		number := 0
		if len(response.Kvs) > 0 {
			if _, err := fmt.Sscan(string(response.Kvs[0].Value), &number); err != nil {
				return err
			}
		}

		number++
		if err := leadership.Put(ctx, last, fmt.Sprintf("%d %s %v", number, name, leadership.Token())); err != nil {
			return err
		}
		fmt.Printf("report %d token=%v\n", number, leadership.Token())
		time.Sleep(200 * time.Millisecond)
	}
}
