package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Limit against hangs, for each write of the state and for the restart.
const hang = 2 * time.Minute

// A generator runs scenarios, each against a new member.
type generator struct {
	program        string
	memoryBytes    int
	wait, length   time.Duration
	retry, verbose bool
}

// generate runs the command of that name, and returns its exit code.
func generate(args []string) int {
	var g generator
	flags := flag.NewFlagSet("generate", flag.ExitOnError)
	first := flags.Uint64("start", 1, "first seed, if no SEED is given")
	count := flags.Int("seeds", 10, "number of seeds, if no SEED is given")
	duration := flags.Duration("duration", 0, "start new seeds for this long, instead of counting them")
	memory := flags.Int("memory", 512, "kill the member above this resident memory, in MiB")
	list := flags.Bool("list", false, "print the scenarios without running them")
	flags.DurationVar(&g.wait, "wait", 2*time.Second, "maximum latency of the other clients")
	flags.DurationVar(&g.length, "length", 3*time.Second, "duration of each attack")
	flags.BoolVar(&g.retry, "retry", false, "let the other clients repeat failed calls within -wait, for a busy machine")
	flags.BoolVar(&g.verbose, "v", false, "print every scenario and its traffic, and the member's log after a failure")
	flags.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: attacks generate [FLAG...] PROGRAM [SEED...]")
		flags.PrintDefaults()
	}
	flags.Parse(args)
	if flags.NArg() == 0 {
		flags.Usage()
		return 2
	}
	g.program, g.memoryBytes = flags.Arg(0), *memory<<20
	var seeds, failed []uint64
	for _, text := range flags.Args()[1:] {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			fmt.Fprintf(os.Stderr, "a seed is not a number: put flags before the program; seed=%s\n", text)
			return 2
		}
		seeds = append(seeds, seed)
		*count, *duration = len(seeds), 0
	}
	if *list {
		*duration = 0
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	for i, begun := 0, time.Now(); (*duration == 0 && i < *count) || time.Since(begun) < *duration; i++ {
		seed := *first + uint64(i)
		if seeds != nil {
			seed = seeds[i]
		}
		s := newScenario(seed, g.memoryBytes)
		figures, err := "not run", error(nil)
		if !*list {
			figures, err = g.run(ctx, s)
		}
		if ctx.Err() != nil {
			fmt.Println("interrupted; failed seeds:", failed)
			return 1
		}
		fmt.Printf("seed %d: %s\n", seed, figures)
		if err != nil {
			failed = append(failed, seed)
			fmt.Println("FAILED", err)
		}
		if err != nil || *list || g.verbose {
			fmt.Println(s)
		}
	}
	if failed != nil {
		fmt.Printf("failed seeds: %v\nto repeat one: make attacks-generated ATTACK_SEEDS=%d ARGS='-v -memory %d -length %v'\n",
			failed, failed[0], *memory, g.length)
		return 1
	}
	return 0
}

// run attacks a new member, kills it, and starts it again. It leaves no process and no file behind.
func (g generator) run(ctx context.Context, s scenario) (figures string, err error) {
	login = ""
	// Each key of the churn is stored four times, and two of these copies may be escaped to twice the size.
	quota := fmt.Sprint("--quota-backend-bytes=", 2<<30+6*s.churn.keys*s.churn.keyBytes)
	member, err := newServer(g.program, g.memoryBytes, "--storage-engine="+s.engine, quota)
	if err != nil {
		return "no member", err
	}
	defer os.RemoveAll(member.Dir)
	var seen outcome
	peak, err := g.supervise(ctx, member, func(ctx context.Context) error { return g.attack(ctx, s, member, &seen) })
	if err != nil {
		err = fmt.Errorf("%s: %w", cmp.Or(seen.phase, "at the start"), err)
	}
	peakAgain, errAgain := g.supervise(ctx, member, func(ctx context.Context) error { return verify(ctx, member, seen.written) })
	if errAgain != nil {
		err = errors.Join(err, fmt.Errorf("at the restart: %w", errAgain))
	}
	figures = fmt.Sprintf("memory %d MiB, %d MiB at the restart; others wait at most %v and write %d keys",
		peak>>20, peakAgain>>20, seen.wait.Round(time.Millisecond), len(seen.written))
	if g.verbose {
		for _, group := range seen.traffic {
			figures += fmt.Sprintf("; %d calls receive %d bytes", group.Calls, group.ReceivedBytes)
		}
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, member.LogTail())
		}
	}
	return figures, err
}

// supervise starts the member, runs work, kills the member, and returns its peak memory in bytes.
//
// Like a container, it kills the member above the memory limit; a cgroup would need privileges. The kernel records the
// peak, so an excess between two samples is detected too.
func (g generator) supervise(ctx context.Context, member *server, work func(context.Context) error) (peak int, err error) {
	if err := member.Start(); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var working sync.WaitGroup
	defer working.Wait()
	defer cancel()
	defer member.Kill()
	done := make(chan error, 1)
	working.Go(func() {
		// The helpers that connect clients panic if the member is gone.
		defer func() {
			if cause := recover(); cause != nil {
				done <- fmt.Errorf("%v", cause)
			}
		}()
		err := member.WaitUntilListening(ctx)
		if err == nil {
			err = work(ctx)
		}
		done <- err
	})
	for finished := false; !finished; {
		select {
		case err = <-done:
			finished = true
		case <-time.After(10 * time.Millisecond):
		}
		now := member.peak()
		if now == 0 {
			return peak, fmt.Errorf("the member exited; its log ends with:\n%s", member.LogTail())
		}
		if peak = max(peak, now); peak > g.memoryBytes {
			return peak, errors.New("the member was killed above the memory limit")
		}
	}
	return peak, err
}

// outcome holds the observations of an attack, even if it fails.
type outcome struct {
	phase   string
	traffic []groupTraffic
	// The worst latency of the other clients.
	wait time.Duration
	// The keys of their acknowledged writes. Each value equals its key.
	written []string
}

const writtenPrefix = "others/written/"

func (g generator) attack(ctx context.Context, s scenario, member *server, seen *outcome) error {
	seen.phase = "while storing the state"
	client := connectUntil(ctx, member.endpoint)
	defer client.Close()
	var tokens map[string]string
	err := s.churn.run(ctx, client)
	if err == nil {
		err = s.state.store(ctx, client)
	}
	if err == nil && s.users {
		tokens, err = addAttackers(ctx, client)
	}
	if err != nil {
		return err
	}
	// Unlike the first client, this one has a login if it needs one.
	owner := connectUntil(ctx, member.endpoint)
	defer owner.Close()
	stagger := g.length / 15
	hostile, err := prepareAttackers(ctx, attackOrder{
		Seed:        s.seed,
		MemoryBytes: g.memoryBytes,
		Endpoint:    member.endpoint,
		TLSEndpoint: member.tlsEndpoint,
		Tokens:      tokens,
		Stagger:     stagger,
	})
	if err != nil {
		return err
	}
	defer hostile.kill()

	seen.phase = "under attack"
	// The quota bounds the disk space of an attack. A member that has reached it rightly rejects writes.
	others := watchOthers(ctx, member.endpoint, patience{g.wait + 5*time.Second, g.retry, rpctypes.ErrNoSpace})
	others.repeat(member.endpoint, "put of a new key", func(ctx context.Context, c *clientv3.Client) error {
		key := fmt.Sprint(writtenPrefix, len(seen.written))
		_, err := c.Put(ctx, key, key)
		if err == nil {
			seen.written = append(seen.written, key)
		}
		return err
	})
	others.repeat(member.endpoint, "/livez on a new connection", func(ctx context.Context, _ *clientv3.Client) error {
		return probe(ctx, "http://"+member.endpoint+"/livez")
	})
	if err := hostile.start(); err != nil {
		return err
	}
	// The attack has its full length after the last group has started.
	pause(ctx, time.Duration(len(s.groups))*stagger)
	attacking, leave := context.WithCancel(ctx)
	var running sync.WaitGroup
	if s.state.deletedLater {
		running.Go(func() {
			pause(attacking, g.length/2)
			owner.Delete(attacking, attackedStart, clientv3.WithPrefix())
		})
	}
	pause(ctx, g.length)
	leave()
	running.Wait()
	if seen.traffic, err = hostile.stop(); err != nil {
		return err
	}
	// Cleaning up after the attackers must not delay the others either.
	pause(ctx, g.length/15)
	var slowest string
	if slowest, seen.wait = others.stop(); others.failure != nil {
		return fmt.Errorf("a call of another client failed: %w", others.failure)
	}
	if seen.wait > g.wait {
		return fmt.Errorf("another client waited too long: %s", slowest)
	}
	return nil
}

func probe(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}

// verify waits until the member has replayed its log, and checks that it has the written keys.
func verify(ctx context.Context, member *server, written []string) error {
	ctx, cancel := context.WithTimeout(ctx, hang)
	defer cancel()
	client := connectUntil(ctx, member.endpoint)
	defer client.Close()
	// A new write is applied after all entries of the log. A member above its quota still accepts deletions.
	for {
		_, err := client.Delete(ctx, "others/put")
		if err == nil {
			break
		}
		if pause(ctx, 100*time.Millisecond); ctx.Err() != nil {
			return fmt.Errorf("the member accepts no write: %w", err)
		}
	}
	response, err := client.Get(ctx, writtenPrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	values := map[string]string{}
	for _, pair := range response.Kvs {
		values[string(pair.Key)] = string(pair.Value)
	}
	for _, key := range written {
		if values[key] != key {
			return fmt.Errorf("an acknowledged write is lost key=%s", key)
		}
	}
	return nil
}
