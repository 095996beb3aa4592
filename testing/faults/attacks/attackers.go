package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"
)

// The attackers of a scenario run in a process of their own. In the process of the other clients, their thousands of
// goroutines would delay each call for seconds in Go's scheduler, and that time would count against the member.
//
// The two processes exchange JSON values: an attackOrder, a confirmation that the requests are prepared, and the signal
// to start. The attack ends with the child's input, so it also ends if the parent dies. The child then reports its
// traffic.
const attackersCommand = "attackers"

// An attackOrder holds all that the child needs to derive the scenario and to reach the member.
type attackOrder struct {
	Seed        seed
	MemoryBytes int
	// The addresses of each member.
	Endpoints, TLSEndpoints []string
	Agent                   agentAddresses
	// The token of each user.
	Tokens map[string]string
	// Pause before each group starts. It lets the watches of one group start before the writes of the next.
	Stagger time.Duration
}

// A crowd is a plan whose attackers run in the child.
type crowd interface {
	prepare(attackOrder) []*clients
}

// groupTraffic shows whether the attack of a group has reached the member.
type groupTraffic struct {
	Calls, ReceivedBytes int64
}

// attackers is the parent's handle of the child process.
type attackers struct {
	process *exec.Cmd
	input   io.WriteCloser
	output  *json.Decoder
}

// prepareAttackers starts the child, and waits until it has encoded its requests. The caller must call kill.
func prepareAttackers(ctx context.Context, order attackOrder) (*attackers, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	process := exec.CommandContext(ctx, program, attackersCommand)
	process.Stderr = os.Stderr
	input, err := process.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := process.Start(); err != nil {
		return nil, err
	}

	a := &attackers{process: process, input: input, output: json.NewDecoder(output)}
	err = json.NewEncoder(input).Encode(order)
	if err == nil {
		var isPrepared bool
		err = a.output.Decode(&isPrepared)
	}
	if err != nil {
		a.kill()
		return nil, fmt.Errorf("the attackers did not start: %w", err)
	}
	return a, nil
}

// start begins the attack, and returns at once.
func (a *attackers) start() error {
	return json.NewEncoder(a.input).Encode(true)
}

// stop waits until the attackers have closed their connections, and returns the traffic of each group.
func (a *attackers) stop() ([]groupTraffic, error) {
	a.input.Close()
	var traffic []groupTraffic
	if err := a.output.Decode(&traffic); err != nil {
		return nil, fmt.Errorf("the attackers ended without a report: %w", err)
	}
	return traffic, nil
}

func (a *attackers) kill() {
	a.process.Process.Kill()
	a.process.Wait()
}

// runCrowd runs the attackers of a crowd, and measures the other clients. It calls meanwhile when all groups have
// started, and ends the attack when that returns.
func (s *stage) runCrowd(ctx context.Context, order attackOrder, groups int, meanwhile func()) error {
	order.Seed = s.seed
	order.MemoryBytes = s.memoryBytes
	order.Stagger = s.length / 15
	hostile, err := prepareAttackers(ctx, order)
	if err != nil {
		return err
	}
	defer hostile.kill()

	return s.measure(ctx, func() error {
		if err := hostile.start(); err != nil {
			return err
		}
		pause(ctx, time.Duration(groups)*order.Stagger)
		meanwhile()

		traffic, err := hostile.stop()
		for _, group := range traffic {
			s.note("%d calls receive %d bytes", group.Calls, group.ReceivedBytes)
		}
		return err
	})
}

// runAttackers is the main function of the child.
func runAttackers() error {
	input := json.NewDecoder(os.Stdin)
	output := json.NewEncoder(os.Stdout)
	var order attackOrder
	if err := input.Decode(&order); err != nil {
		return err
	}

	groups := order.Seed.plan(order.MemoryBytes).(crowd).prepare(order)
	if err := output.Encode(true); err != nil {
		return err
	}
	var mayStart bool
	if err := input.Decode(&mayStart); err != nil {
		return err
	}

	attacking, leave := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for number, group := range groups {
		running.Go(func() {
			pause(attacking, time.Duration(number+1)*order.Stagger)
			group.run(attacking)
		})
	}
	io.Copy(io.Discard, os.Stdin)
	leave()
	running.Wait()

	var traffic []groupTraffic
	for _, group := range groups {
		traffic = append(traffic, groupTraffic{Calls: group.started.Load(), ReceivedBytes: group.received.Load()})
	}
	return output.Encode(traffic)
}
