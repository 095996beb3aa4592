package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Limit against hangs, for each write of the state, each command and each start.
const hang = 2 * time.Minute

// A plan is a generated attack. It depends only on its seed and on the memory limit.
type plan interface {
	// play starts the processes and attacks them. The stage records all harm; an error means that the plan could not run.
	play(context.Context, *stage) error
}

// families derive a plan from a number and the memory limit in bytes.
var families = map[string]func(uint64, int) plan{
	"member":    func(number uint64, memory int) plan { return newScenario(number, memory) },
	"cluster":   func(number uint64, memory int) plan { return newClusterScenario(number, memory) },
	"race":      func(number uint64, _ int) plan { return newRace(number) },
	"history":   func(number uint64, _ int) plan { return newHistory(number) },
	"content":   func(number uint64, _ int) plan { return newContent(number) },
	"listeners": func(number uint64, _ int) plan { return newListeners(number) },
	"evidence":  func(number uint64, _ int) plan { return newEvidence(number) },
	"teams":     func(number uint64, _ int) plan { return newTeams(number) },
}

// A seed names a plan. It includes the family, so that a new family does not change the meaning of recorded seeds.
type seed struct {
	Family string
	Number uint64
}

func (s seed) String() string            { return fmt.Sprint(s.Family, ":", s.Number) }
func (s seed) plan(memoryBytes int) plan { return families[s.Family](s.Number, memoryBytes) }

// parseSeed reads FAMILY:NUMBER, or a number of the default family.
func parseSeed(text, defaultFamily string) (seed, error) {
	family, digits, hasFamily := strings.Cut(text, ":")
	if !hasFamily {
		family = defaultFamily
		digits = text
	}
	number, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || families[family] == nil {
		return seed{}, fmt.Errorf("invalid seed: write [FAMILY:]NUMBER, and put flags before the program; seed=%s", text)
	}
	return seed{family, number}, nil
}

// A generator runs plans, each against new processes.
type generator struct {
	program, python string
	memoryBytes     int
	wait, length    time.Duration
	retry, verbose  bool
}

// deadline returns the latency that no seed may exceed. It is also the TTL of the other clients' leases and checks.
func (g generator) deadline() time.Duration { return max(waitMax, g.wait) }

// generate runs the command of that name, and returns its exit code.
func generate(args []string) int {
	var g generator
	allFamilies := strings.Join(slices.Sorted(maps.Keys(families)), ",")
	flags := flag.NewFlagSet("generate", flag.ExitOnError)
	first := flags.Uint64("start", 1, "first seed, if no SEED is given")
	count := flags.Int("seeds", 10, "number of seeds, if no SEED is given")
	duration := flags.Duration("duration", 0, "start new seeds for this long, instead of counting them")
	family := flags.String("family", allFamilies, "families that take turns, separated by commas")
	memory := flags.Int("memory", 512, "kill each process above this resident memory, in MiB")
	list := flags.Bool("list", false, "print the plans without running them")
	flags.StringVar(&g.python, "python", "", "interpreter with the Python SDK; without it, the Python service is left out")
	flags.DurationVar(&g.wait, "wait", 2*time.Second, "latency of the other clients above which a seed counts as slow")
	flags.DurationVar(&g.length, "length", 3*time.Second, "duration of each attack; some families take a multiple")
	flags.BoolVar(&g.retry, "retry", false, "for a busy machine: repeat failed calls within -wait, and permit elections")
	flags.BoolVar(&g.verbose, "v", false, "print every plan and its traffic, and the logs after a failure")
	flags.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: attacks generate [FLAG...] PROGRAM [[FAMILY:]SEED...]")
		flags.PrintDefaults()
	}
	flags.Parse(args)
	if flags.NArg() == 0 {
		flags.Usage()
		return 2
	}
	g.program = flags.Arg(0)
	g.memoryBytes = *memory << 20

	chosen := strings.Split(*family, ",")
	for _, name := range chosen {
		if families[name] == nil {
			fmt.Fprintf(os.Stderr, "unknown family: choose from %s; family=%s\n", allFamilies, name)
			return 2
		}
	}
	defaultFamily := "member"
	if len(chosen) == 1 {
		defaultFamily = chosen[0]
	}
	var seeds []seed
	for _, text := range flags.Args()[1:] {
		parsed, err := parseSeed(text, defaultFamily)
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 2
		}
		seeds = append(seeds, parsed)
		*count = len(seeds)
	}
	if *list || seeds != nil {
		*duration = 0
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	total := summary{generator: g}
	begun := time.Now()
	for i := 0; (*duration == 0 && i < *count) || time.Since(begun) < *duration; i++ {
		next := seed{chosen[i%len(chosen)], *first + uint64(i)}
		if seeds != nil {
			next = seeds[i]
		}
		if *list {
			fmt.Printf("seed %v: %+v\n", next, next.plan(g.memoryBytes))
			continue
		}
		seen := g.run(ctx, next)
		if ctx.Err() != nil {
			fmt.Println("interrupted")
			total.print()
			return 1
		}
		total.add(seen)
	}
	if *list || total.print() {
		return 0
	}
	return 1
}
