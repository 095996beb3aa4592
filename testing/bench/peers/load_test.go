package main

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

func TestAStalledServerReceivesAllRequestsAndTheStallCountsAsLatency(t *testing.T) {
	const requests = 100
	var received atomic.Int32
	released := make(chan struct{})
	load := workload{rate: 1000, call: func(_ client, ctx context.Context, _ string, _ []byte) error {
		if received.Add(1) == requests {
			close(released)
		}
		select {
		case <-released:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}}

	samples, err := load.run(t.Context(), []client{nil}, requests*time.Millisecond, measurementSeed)
	if err != nil {
		t.Fatal(err)
	}
	stallEnd := samples[requests-1].due
	for _, sample := range samples {
		if sample.err != nil || sample.sendLag < 0 || sample.due+sample.latency < stallEnd {
			t.Fatalf("stall_end=%s sample=%+v", stallEnd, sample)
		}
	}
}

func TestFastErrorsCountAsSlowestAndABacklogLowersTheRate(t *testing.T) {
	samples := []sample{{err: errNoLeader}, {err: context.Canceled}}
	for latency := 998 * time.Second; latency > 0; latency -= time.Second {
		samples = append(samples, sample{latency: latency})
	}

	want := result{P50: 500 * time.Second, P99: 990 * time.Second, P999: failed, Rate: 1, Errors: 2, FirstError: errNoLeader}
	if got := summarise(samples, time.Second); got != want {
		t.Fatalf("got=%+v want=%+v", got, want)
	}
}
