// Command attacks runs a server, sends it the requests of careless or hostile clients, and measures how long other
// clients wait in the meantime. It fails if the server exits, if a well-behaved client's call fails or takes more than
// 5 s, or if the server uses more than 1 GiB of memory.
//
//	attacks PROGRAM [ATTACK...]
//
// PROGRAM is a folkmoot or an etcd binary. All connections are on the loopback interface.
//
//	attacks generate [FLAG...] PROGRAM [SEED...]
//
// The second form derives its attacks from seeds, and needs a folkmoot binary. testing/README.md describes it.
package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"folkmoot/testing/harness"
)

// Maximum latency allowed for a well-behaved client's call.
const waitMax = 5 * time.Second

// Maximum resident memory allowed for the server, in bytes. Folkmoot is started with the memory limit that it would
// pick in a container of this size.
const memoryMax = 1 << 30

type attack struct {
	name string
	// Whether the attack targets the TLS port.
	tls bool
	// Whether authentication is enabled during the attack.
	users bool
	run   func(endpoint string)
}

var attacks = slices.Concat(bounds, hoards, loads)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: attacks PROGRAM [ATTACK...]\n       attacks generate [FLAG...] PROGRAM [SEED...]")
		os.Exit(2)
	}
	if os.Args[1] == "generate" {
		os.Exit(generate(os.Args[2:]))
	}
	if os.Args[1] == attackersCommand {
		if err := runAttackers(); err != nil {
			fmt.Fprintln(os.Stderr, "attackers:", err)
			os.Exit(1)
		}
		return
	}
	chosen := os.Args[2:]
	for _, name := range chosen {
		if !slices.ContainsFunc(attacks, func(a attack) bool { return a.name == name }) {
			fmt.Fprintf(os.Stderr, "no attack has this name: %s\n", name)
			os.Exit(2)
		}
	}
	var server *server
	free, err := harness.FreeAddresses(serverAddresses)
	if err == nil {
		server, err = newServer(os.Args[1], memoryMax, free)
	}
	if err == nil {
		err = server.Run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	failed := false
	fill(server.endpoint)
	for _, a := range attacks {
		if len(chosen) > 0 && !slices.Contains(chosen, a.name) {
			continue
		}
		if a.users {
			enableUsers(context.Background(), server.endpoint)
		}
		others := watchOthers(context.Background(), server.endpoint, patience{timeout: 6 * waitMax})
		if a.tls {
			a.run(server.tlsEndpoint)
		} else {
			a.run(server.endpoint)
		}
		slowest, wait := others.stop()
		if a.users {
			disableUsers(server.endpoint)
		}
		verdict := "ok"
		if wait > waitMax {
			verdict, failed = "TOO LONG", true
		}
		if others.failure != nil {
			verdict, failed = fmt.Sprint("FAILED: ", others.failure), true
		}
		memory := server.memory()
		if memory > memoryMax {
			verdict, failed = "TOO MUCH MEMORY", true
		}
		if memory == 0 {
			verdict, failed = "THE SERVER ENDED", true
		}
		fmt.Printf("%-24s others wait at most %-8v (%s), memory %d MiB: %s\n", a.name, wait.Round(time.Millisecond), slowest, memory>>20, verdict)
		if memory == 0 {
			break
		}
	}
	// Check that the server survives a restart, which replays the requests that it accepted.
	if err := server.Run(); err != nil {
		fmt.Println("the server does not start again:", err)
		failed = true
	}
	server.Kill()
	if failed {
		fmt.Println("data and log:", server.Dir)
		os.Exit(1)
	}
	os.RemoveAll(server.Dir)
}

// A server is the member under attack.
type server struct {
	harness.Member
	endpoint string
	// Address for clients with TLS.
	tlsEndpoint string
}

// Number of addresses that a server listens on.
const serverAddresses = 3

// newServer prepares a server on free addresses, with the settings that it would pick in a container of memoryBytes.
func newServer(program string, memoryBytes int, free []string, flags ...string) (*server, error) {
	dir, err := os.MkdirTemp("", "folkmoot-attacks-")
	if err != nil {
		return nil, err
	}
	certificate, key, err := writeCertificate(dir)
	if err != nil {
		return nil, err
	}

	s := &server{endpoint: free[0], tlsEndpoint: free[1]}
	s.Member = harness.Member{
		Kind:       harness.Etcd,
		Path:       program,
		Dir:        dir,
		ClientURLs: []string{"http://" + s.endpoint, "https://" + s.tlsEndpoint},
		PeerURL:    "http://" + free[2],
		Flags:      append([]string{"--cert-file", certificate, "--key-file", key}, flags...),
	}
	if !strings.Contains(filepath.Base(program), "etcd") {
		s.Kind = harness.Folkmoot
		memoryLimit := fmt.Sprint("--max-memory-bytes=", memoryBytes/5*4)
		cacheSize := fmt.Sprint("--block-cache-bytes=", memoryBytes/16)
		s.Flags = append(s.Flags, memoryLimit, cacheSize)
	}
	return s, nil
}

// memory returns the peak memory of the process since the last call, in bytes; 0 if it has exited.
func (s *server) memory() int {
	if pid, runs := s.Pid(); runs {
		// Writing 5 resets the peak; see proc(5).
		defer os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
	}
	return peakMemory(&s.Process)
}

// peakMemory returns the peak resident memory of a process, in bytes; 0 if it has exited.
func peakMemory(process *harness.Process) (bytes int) {
	pid, runs := process.Pid()
	if !runs {
		return 0
	}
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	fmt.Sscan(peak, &bytes)
	return bytes << 10
}
