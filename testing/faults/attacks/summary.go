package main

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// Percentage of the seeds that may be slow. No other harm is permitted.
const slowPercentMax = 2

// A harm is a kind of finding.
type harm int

const (
	processLost harm = iota
	spaceRefused
	leaseExpired
	election
	leftDNS
	// Another client waited longer than -wait, or was not served.
	slow
	// Another client waited beyond the deadline, or its call failed.
	unserved
	evidenceForged
	resourceTaken
	// The plan could not run, so the seed proves nothing.
	notChecked
	harms
)

type finding struct {
	harm harm
	text string
}

// An outcome holds the observations of one seed. Its methods may be called concurrently.
type outcome struct {
	seed     seed
	lock     sync.Mutex
	findings []finding
	// Details for -v. They show whether the attack has reached its target.
	notes []string
	// The process with the highest peak of memory.
	largest   string
	peakBytes int
	// The worst latency of the other clients.
	longestWait time.Duration
	elapsed     time.Duration
}

// report records a finding, unless it repeats an earlier one.
func (o *outcome) report(kind harm, format string, values ...any) {
	o.lock.Lock()
	defer o.lock.Unlock()
	if found := (finding{kind, fmt.Sprintf(format, values...)}); !slices.Contains(o.findings, found) {
		o.findings = append(o.findings, found)
	}
}

func (o *outcome) note(format string, values ...any) {
	o.lock.Lock()
	defer o.lock.Unlock()
	o.notes = append(o.notes, fmt.Sprintf(format, values...))
}

func (o *outcome) recordMemory(name string, bytes int) {
	o.lock.Lock()
	defer o.lock.Unlock()
	if bytes > o.peakBytes {
		o.largest = name
		o.peakBytes = bytes
	}
}

// A summary adds up the outcomes of a run.
type summary struct {
	generator
	seeds int
	// For each harm, the number of findings, and the number of seeds that have one.
	findings, seedsWith [harms]int
	longestWait         time.Duration
	harmful             []seed
}

// add prints an outcome, and counts it.
func (s *summary) add(seen *outcome) {
	fmt.Printf("seed %v: %v; memory %d MiB (%s); others wait at most %v\n",
		seen.seed, seen.elapsed.Round(time.Second), seen.peakBytes>>20, seen.largest, seen.longestWait)
	s.seeds++
	s.longestWait = max(s.longestWait, seen.longestWait)

	var isCounted [harms]bool
	for _, found := range seen.findings {
		fmt.Println("  FOUND", found.text)
		s.findings[found.harm]++
		if !isCounted[found.harm] {
			isCounted[found.harm] = true
			s.seedsWith[found.harm]++
		}
	}
	if seen.findings != nil {
		s.harmful = append(s.harmful, seen.seed)
	}

	if seen.findings != nil || s.verbose {
		fmt.Printf("  %+v\n", seen.seed.plan(s.memoryBytes))
	}
	if s.verbose {
		for _, note := range seen.notes {
			fmt.Println(" ", note)
		}
	}
}

// print prints the figures, and returns whether all meet their goals.
func (s *summary) print() bool {
	meetsAll := true
	row := func(isMet bool, count int, text string) {
		verdict := "ok"
		if !isMet {
			verdict = "MISSED"
			meetsAll = false
		}
		fmt.Printf("%-6s %4d  %s\n", verdict, count, text)
	}
	none := func(count int, text string) { row(count == 0, count, text) }

	fmt.Printf("\n%d seeds, with %d MiB for each process\n", s.seeds, s.memoryBytes>>20)
	none(s.findings[processLost], "members, agents or readers that were killed, or did not start again")
	none(s.seedsWith[spaceRefused], "seeds in which the store refused another tenant's small write for lack of space")
	none(s.findings[leaseExpired]+s.findings[election], fmt.Sprintf(
		"leases of other clients that expired (%d), and elections (%d)", s.findings[leaseExpired], s.findings[election]))
	none(s.seedsWith[leftDNS], "seeds in which a healthy instance left DNS")
	isRare := 100*s.seedsWith[slow] <= slowPercentMax*s.seeds
	row(isRare && s.seedsWith[unserved] == 0, s.seedsWith[slow], fmt.Sprintf(
		"seeds in which other clients waited more than %v (goal: %d %%); %d above %v or with a failed call; longest %v",
		s.wait, slowPercentMax, s.seedsWith[unserved], s.deadline(), s.longestWait))
	none(s.findings[evidenceForged], "reports, authors or audit lines that a tenant forged or removed")
	none(s.findings[resourceTaken], "shared resources that one team took from another")
	if s.seedsWith[notChecked] > 0 {
		none(s.seedsWith[notChecked], "seeds that could not run")
	}

	if s.python == "" {
		fmt.Println("the Python service was left out: pass -python")
	}
	if s.harmful != nil {
		fmt.Println("seeds with findings:", s.harmful)
		fmt.Printf("to repeat one: make suite NAME=attacks.generated ATTACK_SEEDS=%v ARGS='-v -memory %d -length %v'\n",
			s.harmful[0], s.memoryBytes>>20, s.length)
	}
	return meetsAll
}
