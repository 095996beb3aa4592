package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	keys       = 1000
	valueBytes = 256
	// The timeout counts from the time at which a request was due, so it also bounds the requests in flight.
	requestTimeout = 5 * time.Second
	// The latency of a failed request. It sorts last, so that errors cannot improve a percentile.
	failed = time.Duration(math.MaxInt64)

	// The warm-up has a multiple of the rate, because the JVM compiles a method after a number of calls.
	warmUpFactor = 2

	warmUpSeed      = 1
	measurementSeed = 2

	// Percentiles, in thousandths.
	p50  = 500
	p99  = 990
	p999 = 999
	p100 = 1000
)

type workload struct {
	title string
	// Requests per second.
	rate int
	call func(client client, ctx context.Context, key string, value []byte) error
}

type sample struct {
	// Time from the start of the load.
	due time.Duration
	// Times from due until the client was called, and until it returned.
	sendLag, latency time.Duration
	err              error
}

type result struct {
	System         string
	P50, P99, P999 time.Duration
	// Successful requests per second.
	Rate          float64
	Errors        int
	FirstError    error
	LeaderChanged bool
	// Processor time of all members per request.
	CPU        time.Duration
	RoundTrip  time.Duration
	SendLagP99 time.Duration
}

func keyName(number int) string { return fmt.Sprintf("key-%04d", number) }

// newValue returns the key followed by random bytes. A server could skip a write that repeats the stored value.
func newValue(key string, random *rand.Rand) []byte {
	value := make([]byte, valueBytes)
	random.Read(value)
	copy(value, key)
	return value
}

func checkedRead(client client, ctx context.Context, key string, _ []byte) error {
	value, err := client.read(ctx, key)
	if err == nil && (len(value) != valueBytes || !bytes.HasPrefix(value, []byte(key))) {
		return fmt.Errorf("a read returned a wrong value key=%s bytes=%d", key, len(value))
	}
	return err
}

// fill writes all keys, which also opens the connection of each client.
func fill(ctx context.Context, clients []client) error {
	errs := make([]error, len(clients))
	var writers sync.WaitGroup
	for index, client := range clients {
		writers.Go(func() {
			random := rand.New(rand.NewSource(int64(index)))
			for number := index; number < keys && errs[index] == nil; number += len(clients) {
				key := keyName(number)
				errs[index] = retry(ctx, func(ctx context.Context) error { return client.write(ctx, key, newValue(key, random)) })
			}
		})
	}
	writers.Wait()
	return cmp.Or(errs...)
}

func (w workload) requests(length time.Duration) int { return int(float64(w.rate) * length.Seconds()) }

// run sends each request when it is due, whether or not the earlier ones have completed.
func (w workload) run(ctx context.Context, clients []client, length time.Duration, seed int64) ([]sample, error) {
	// Even intervals could fall into step with the batches of a server, whose period is the round trip.
	random := rand.New(rand.NewSource(seed))
	samples := make([]sample, w.requests(length))
	for index := range samples {
		samples[index].due = time.Duration(random.Int63n(int64(length)))
	}
	slices.SortFunc(samples, func(a, b sample) int { return cmp.Compare(a.due, b.due) })

	timer, err := newTimer()
	if err != nil {
		return nil, err
	}
	defer timer.file.Close()

	var inFlight sync.WaitGroup
	defer inFlight.Wait()
	start := time.Now()
	for index := range samples {
		sample := &samples[index]
		key := keyName(random.Intn(keys))
		value := newValue(key, random)
		due := start.Add(sample.due)
		if err := cmp.Or(ctx.Err(), timer.sleepUntil(due)); err != nil {
			return nil, err
		}

		inFlight.Go(func() {
			ctx, cancel := context.WithDeadline(ctx, due.Add(requestTimeout))
			defer cancel()
			sample.sendLag = time.Since(due)
			sample.err = w.call(clients[index%len(clients)], ctx, key, value)
			sample.latency = time.Since(due)
		})
	}
	return samples, nil
}

// A timer replaces time.Sleep, which returns up to a millisecond late in an idle process.
type timer struct {
	fd   int
	file *os.File
}

func newTimer() (timer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	return timer{fd, os.NewFile(uintptr(fd), "timer")}, err
}

func (t timer) sleepUntil(due time.Time) error {
	remaining := time.Until(due)
	if remaining <= 0 {
		return nil
	}
	if err := unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(remaining))}, nil); err != nil {
		return err
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	return err
}

func summarise(samples []sample, length time.Duration) result {
	var summary result
	var latencies, sendLags []time.Duration
	for _, sample := range samples {
		if sample.err == nil {
			// A backlog that outlasts the load lowers the achieved rate.
			length = max(length, sample.due+sample.latency)
		} else {
			summary.Errors++
			summary.FirstError = cmp.Or(summary.FirstError, sample.err)
			sample.latency = failed
		}
		latencies = append(latencies, sample.latency)
		sendLags = append(sendLags, sample.sendLag)
	}
	slices.Sort(latencies)
	slices.Sort(sendLags)

	summary.P50 = percentile(latencies, p50)
	summary.P99 = percentile(latencies, p99)
	summary.P999 = percentile(latencies, p999)
	summary.SendLagP99 = percentile(sendLags, p99)
	summary.Rate = float64(len(samples)-summary.Errors) / length.Seconds()
	return summary
}

// percentile returns the sample of the nearest rank.
func percentile(sorted []time.Duration, thousandths int) time.Duration {
	return sorted[(len(sorted)*thousandths-1)/p100]
}
