package folkmoot

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func TestG2_TheAssignmentIsThatOfRust(t *testing.T) {
	var vectors []struct{ Members, Owners, Assignees []int64 }
	file, err := os.ReadFile("testdata/partitions.json")
	if err := errors.Join(err, json.Unmarshal(file, &vectors)); err != nil || len(vectors) == 0 {
		t.Fatalf("no vectors: %v", err)
	}
	for _, vector := range vectors {
		if got := assign(vector.Members, vector.Owners); !slices.Equal(got, vector.Assignees) {
			t.Errorf("%+v: got %v", vector, got)
		}
	}
}

func TestG3_APartitionThatMustMoveCanSaveItsState(t *testing.T) {
	r := newRecipeTest(t)
	saved := make(chan error, 3)
	member := func(ctx context.Context) error {
		return r.Shards(ctx, "g", 2, func(ctx context.Context, partition *Partition) error {
			_ = partition.Put(ctx, "started/"+partition.key+"/"+partition.Token().String(), "")
			<-ctx.Done()
			saved <- partition.Put(context.WithoutCancel(ctx), "state", "")
			return nil
		})
	}
	ctx, stopBoth := context.WithCancel(r.ctx)
	defer stopBoth()

	r.start(func(context.Context) error { return member(ctx) })
	r.awaitKeys("started/", 2)
	r.start(func(context.Context) error { return member(ctx) })
	r.expect(nextOf(r, saved), nil)
	r.awaitKeys("started/", 3)
}

func TestG3_SlowWorkHoldsBackOnlyItsOwnPartition(t *testing.T) {
	r := newRecipeTest(t)
	started := make(chan *Partition, 4)
	slowWork, finish := context.WithCancel(r.ctx)
	defer finish()
	r.start(func(ctx context.Context) error {
		return r.Shards(ctx, "g", 2, func(ctx context.Context, partition *Partition) error {
			started <- partition
			<-ctx.Done()
			if partition.Index == 0 {
				<-slowWork.Done()
			}
			return nil
		})
	})
	nextOf(r, started)
	nextOf(r, started).session.Lose(store.Expired)

	again := nextOf(r, started)
	r.awaitKeys("g/partitions/", 2)
	if again.Index != 1 || len(started) > 0 {
		t.Fatal("the work of one partition runs twice")
	}
	finish()
	nextOf(r, started)
}

func TestG4_OneMemberOwnsTheLargestGroup(t *testing.T) {
	r := newRecipeTest(t)
	var running atomic.Int32
	stop := r.start(func(ctx context.Context) error {
		return r.Shards(ctx, "g", partitionsMax, func(ctx context.Context, _ *Partition) error {
			running.Add(1)
			defer running.Add(-1)
			<-ctx.Done()
			return nil
		})
	})
	r.until("all partitions", func() bool { return running.Load() == partitionsMax })

	r.expect(stop(), context.Canceled)
	if running.Load() > 0 {
		t.Error("work has outlived the call")
	}
	r.awaitKeys("g/", 0)
}

func TestWorkThatEndsByGoexitStartsAgain(t *testing.T) {
	t.Parallel()
	r := newRecipeTest(t)
	var starts atomic.Int32
	r.start(func(ctx context.Context) error {
		return r.Shards(ctx, "r", 1, func(context.Context, *Partition) error {
			starts.Add(1)
			runtime.Goexit()
			return nil
		})
	})
	r.until("a second start", func() bool { return starts.Load() > 1 })
}
