package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// ZooKeeper answers the requests of a session in order. With this many, a request rarely waits for another.
	clientsPerMember = 32
	startTimeout     = time.Minute
	retryInterval    = 200 * time.Millisecond
	logTailBytes     = 2000
	ownerOnly        = 0o700
)

var errNoLeader = errors.New("the cluster has no leader")

type system struct {
	name           string
	build          string
	versionCommand []string
	// Prints the version of the virtual machine, if the system has one.
	runtimeCommand []string
	clientModule   string
	warmUp         time.Duration
	// Writes the files of a member into its folder, and returns its command.
	configure func(member int, folder string) ([]string, error)
	connect   func(member int) (client, error)
}

// A client sends all its requests to one member.
type client interface {
	write(ctx context.Context, key string, value []byte) error
	// read is the most consistent read of the system.
	read(ctx context.Context, key string) ([]byte, error)
	// isLeader fails if the member has no leader.
	isLeader(ctx context.Context) (bool, error)
	close()
}

type cluster struct {
	system  system
	network *network
	folder  string
	pids    []int
	running sync.WaitGroup
	// Kills all members, and ends the measurement with this cause.
	stop context.CancelCauseFunc
}

// measureSystem runs the workloads on a new cluster, and then removes its processes and files.
func measureSystem(ctx context.Context, network *network, system system, workloads []workload) ([]result, error) {
	folder, err := os.MkdirTemp(*dataDir, "folkmoot-peers-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(folder)

	ctx, stop := context.WithCancelCause(ctx)
	c := &cluster{system: system, network: network, folder: folder, stop: stop}
	defer c.running.Wait()
	defer stop(nil)
	for member := range members {
		if err := c.start(ctx, member); err != nil {
			return nil, err
		}
	}

	var results []result
	for _, load := range workloads {
		result, err := c.measure(ctx, load)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if err != nil {
			return nil, err
		}
		log.Printf("%s, %s: p50=%s p99.9=%s errors=%d", system.name, load.title, millis(result.P50), millis(result.P999), result.Errors)
		results = append(results, result)
	}
	return results, nil
}

func (c *cluster) start(ctx context.Context, member int) error {
	folder := filepath.Join(c.folder, fmt.Sprint(member))
	if err := os.Mkdir(folder, ownerOnly); err != nil {
		return err
	}
	arguments, err := c.system.configure(member, folder)
	if err != nil {
		return err
	}
	output, err := os.Create(folder + ".log")
	if err != nil {
		return err
	}
	defer output.Close()

	command := exec.CommandContext(ctx, arguments[0], arguments[1:]...)
	// Variables such as ETCD_UNSAFE_NO_FSYNC would change the settings that the page describes.
	command.Env = []string{"PATH=" + os.Getenv("PATH")}
	command.Stdout = output
	command.Stderr = output
	if err := c.network.namespaces[member].start(command); err != nil {
		return err
	}

	c.pids = append(c.pids, command.Process.Pid)
	c.running.Go(func() {
		command.Wait()
		text, _ := os.ReadFile(output.Name())
		tail := text[max(0, len(text)-logTailBytes):]
		c.stop(fmt.Errorf("a member exited member=%d status=%q\n%s", member, command.ProcessState, tail))
	})
	return nil
}

// retry repeats an attempt until it succeeds, for at most startTimeout.
func retry(ctx context.Context, attempt func(context.Context) error) error {
	for start := time.Now(); ; time.Sleep(retryInterval) {
		limited, cancel := context.WithTimeout(ctx, requestTimeout)
		err := attempt(limited)
		cancel()
		if err == nil || ctx.Err() != nil || time.Since(start) > startTimeout {
			return err
		}
	}
}

// awaitLeader returns the leader when all members have one.
func (c *cluster) awaitLeader(ctx context.Context) (leader int, err error) {
	err = retry(ctx, func(ctx context.Context) error {
		var leaders []int
		for member := range members {
			client, err := c.system.connect(member)
			if err != nil {
				return err
			}
			isLeader, err := client.isLeader(ctx)
			client.close()
			if err != nil {
				return fmt.Errorf("a member is not ready member=%d: %w", member, err)
			}
			if isLeader {
				leaders = append(leaders, member)
			}
		}
		if len(leaders) != 1 {
			return errNoLeader
		}
		leader = leaders[0]
		return nil
	})
	return leader, err
}

// cpu returns the processor time that all members have used.
func (c *cluster) cpu() time.Duration {
	var total time.Duration
	for _, pid := range c.pids {
		// This is the encoding of clock_getcpuclockid(3). The figures in /proc have steps of 10 ms.
		const clockTypeBits = 3
		const schedulerClock = 2
		var used unix.Timespec
		if err := unix.ClockGettime(int32(^pid<<clockTypeBits|schedulerClock), &used); err != nil {
			c.stop(fmt.Errorf("cannot read the processor time of a member: %w", err))
		}
		total += time.Duration(used.Nano())
	}
	return total
}

func (c *cluster) measure(ctx context.Context, load workload) (result, error) {
	leader, err := c.awaitLeader(ctx)
	if err != nil {
		return result{}, err
	}

	var clients []client
	for number := range members * clientsPerMember {
		member := number % members
		if *followersOnly && member == leader {
			continue
		}
		client, err := c.system.connect(member)
		if err != nil {
			return result{}, err
		}
		// A close can wait for a second if the member is gone.
		defer c.running.Go(client.close)
		clients = append(clients, client)
	}

	if err := fill(ctx, clients); err != nil {
		return result{}, fmt.Errorf("cannot load the keys: %w", err)
	}
	faster := load
	faster.rate *= warmUpFactor
	if _, err := faster.run(ctx, clients, c.system.warmUp, warmUpSeed); err != nil {
		return result{}, err
	}

	var measuredRoundTrip time.Duration
	var probeErr error
	var probing sync.WaitGroup
	probing.Go(func() { measuredRoundTrip, probeErr = c.network.probe(ctx, *duration) })
	cpuBefore := c.cpu()
	samples, err := load.run(ctx, clients, *duration, measurementSeed)
	cpu := c.cpu() - cpuBefore
	probing.Wait()
	if err := errors.Join(err, probeErr); err != nil {
		return result{}, err
	}

	summary := summarise(samples, *duration)
	summary.System = c.system.name
	summary.CPU = cpu / time.Duration(len(samples))
	summary.RoundTrip = measuredRoundTrip
	lastLeader, err := c.awaitLeader(ctx)
	summary.LeaderChanged = lastLeader != leader
	return summary, err
}
