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
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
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
	chosen := os.Args[2:]
	for _, name := range chosen {
		if !slices.ContainsFunc(attacks, func(a attack) bool { return a.name == name }) {
			fmt.Fprintf(os.Stderr, "no attack has this name: %s\n", name)
			os.Exit(2)
		}
	}
	server, err := newServer(os.Args[1], memoryMax)
	if err == nil {
		err = server.run()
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
	if err := server.restart(); err != nil {
		fmt.Println("the server does not start again:", err)
		failed = true
	}
	server.stop()
	if failed {
		fmt.Println("data and log:", server.dir)
		os.Exit(1)
	}
	os.RemoveAll(server.dir)
}

type server struct {
	process  *exec.Cmd
	program  string
	args     []string
	endpoint string
	// Address for clients with TLS.
	tlsEndpoint string
	dir         string
}

// newServer prepares a server on free ports, with the settings that it would pick in a container of memoryBytes.
func newServer(program string, memoryBytes int, flags ...string) (*server, error) {
	dir, err := os.MkdirTemp("", "folkmoot-attacks-")
	if err != nil {
		return nil, err
	}
	free := freeAddresses(3)
	client, secure, peer := free[0], free[1], free[2]
	clientURL, peerURL := "http://"+client+",https://"+secure, "http://"+peer
	certificate, key, err := writeCertificate(dir)
	if err != nil {
		return nil, err
	}
	args := []string{
		"--data-dir", filepath.Join(dir, "member"),
		"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
		"--initial-cluster", "default=" + peerURL,
		"--cert-file", certificate, "--key-file", key,
	}
	if !strings.Contains(filepath.Base(program), "etcd") {
		args = append([]string{"serve", fmt.Sprint("--max-memory-bytes=", memoryBytes/5*4), fmt.Sprint("--block-cache-bytes=", memoryBytes/16)}, args...)
	}
	return &server{program: program, args: append(args, flags...), endpoint: client, tlsEndpoint: secure, dir: dir}, nil
}

// run starts the server and waits until it accepts connections.
func (s *server) run() error {
	if err := s.spawn(); err != nil {
		return err
	}
	err := s.await(context.Background())
	if err != nil {
		s.stop()
	}
	return err
}

func (s *server) spawn() error {
	log, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	s.process = exec.Command(s.program, s.args...)
	s.process.Stdout, s.process.Stderr = log, log
	return s.process.Start()
}

func (s *server) await(ctx context.Context) error {
	for begun := time.Now(); time.Since(begun) < time.Minute && ctx.Err() == nil; {
		if connection, err := net.Dial("tcp", s.endpoint); err == nil {
			connection.Close()
			return nil
		}
		time.Sleep(100 * time.Millisecond)
	}
	return fmt.Errorf("%s does not listen; its log ends with:\n%s", s.program, s.logTail())
}

func (s *server) logTail() []byte {
	log, _ := os.ReadFile(filepath.Join(s.dir, "log"))
	return log[max(0, len(log)-4000):]
}

func (s *server) restart() error {
	s.process.Process.Kill()
	s.process.Wait()
	return s.run()
}

// freeAddresses returns distinct free addresses. Binding them all at once rules out duplicates.
func freeAddresses(count int) (addresses []string) {
	// On 127.0.0.1, another test could take a port while the server restarts.
	host := net.IPv4(127, 1, byte(os.Getpid()>>8), byte(os.Getpid()))
	for range count {
		listener, err := net.Listen("tcp", host.String()+":0")
		if err != nil {
			panic(err)
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// memory returns the peak memory of the process since the last call, in bytes; 0 if it has exited.
func (s *server) memory() int {
	// Writing 5 resets the peak; see proc(5).
	defer os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", s.process.Process.Pid), []byte("5"), 0)
	return s.peak()
}

// peak is like memory, but does not reset the peak.
func (s *server) peak() (bytes int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.process.Process.Pid))
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	fmt.Sscan(peak, &bytes)
	return bytes << 10
}

func (s *server) stop() {
	s.process.Process.Kill()
	s.process.Wait()
}
