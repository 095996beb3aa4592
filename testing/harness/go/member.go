// Package harness runs members of Folkmoot and etcd as child processes, for the tests that are written in Go.
package harness

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

const (
	// Longest wait for a member to accept connections. It only detects hangs.
	startMax      = time.Minute
	retryInterval = 10 * time.Millisecond
	logTailBytes  = 4000
)

// A Kind is a program that runs as a member. Both kinds take etcd's flags.
type Kind int

// The kinds of programs.
const (
	Folkmoot Kind = iota
	Etcd
)

// A Member is a member of a cluster. Changes of its fields take effect at its next start.
type Member struct {
	Kind Kind
	// Path of the program, or its name in PATH.
	Path string
	// Working directory, which receives the data and the log. The caller creates and removes it.
	Dir string
	// URLs for clients. The address of a unix or unixs URL is a file in Dir.
	ClientURLs []string
	PeerURL    string
	// Further flags.
	Flags []string
	// Name of the member, and the value of --initial-cluster. Without them, it is the only member.
	Name, InitialCluster string

	Process
}

// Start starts the process on the existing data, and does not wait for it. It kills the previous process first.
func (m *Member) Start() error {
	command, err := m.command()
	if err != nil {
		return err
	}
	return m.Launch(command, filepath.Join(m.Dir, "log"))
}

func (m *Member) command() (*exec.Cmd, error) {
	found, err := exec.LookPath(m.Path)
	if err != nil {
		return nil, err
	}
	// A relative path would be resolved in Dir.
	program, err := filepath.Abs(found)
	if err != nil {
		return nil, err
	}

	var args []string
	if m.Kind == Folkmoot {
		args = append(args, "serve")
	}
	clientURLs := strings.Join(m.ClientURLs, ",")
	args = append(args,
		"--data-dir=data",
		"--listen-client-urls="+clientURLs,
		"--advertise-client-urls="+clientURLs,
		"--listen-peer-urls="+m.PeerURL,
		"--initial-advertise-peer-urls="+m.PeerURL,
		"--initial-cluster="+cmp.Or(m.InitialCluster, "default="+m.PeerURL),
	)
	if m.Name != "" {
		args = append(args, "--name="+m.Name)
	}

	command := exec.Command(program, append(args, m.Flags...)...)
	command.Dir = m.Dir
	return command, nil
}

// WaitUntilListening waits until the started process accepts connections at the first of ClientURLs.
//
// It fails with the end of the log if the process exits. After a minute, the error wraps os.ErrDeadlineExceeded.
func (m *Member) WaitUntilListening(ctx context.Context) error {
	timeout := time.After(startMax)
	for {
		if connection, err := m.Dial(); err == nil {
			return connection.Close()
		}
		select {
		case <-m.exited:
			return fmt.Errorf("member exited path=%s; its log ends with:\n%s", m.Path, m.LogTail())
		case <-timeout:
			return fmt.Errorf("member does not listen: %w path=%s; its log ends with:\n%s",
				os.ErrDeadlineExceeded, m.Path, m.LogTail())
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(retryInterval):
		}
	}
}

// Run starts the process and waits until it accepts connections. After an error, no process is left.
func (m *Member) Run() error {
	if err := m.Start(); err != nil {
		return err
	}
	err := m.WaitUntilListening(context.Background())
	if err != nil {
		m.Kill()
	}
	return err
}

// Dial connects to the first of ClientURLs. A TLS handshake is left to the caller.
func (m *Member) Dial() (net.Conn, error) {
	scheme, address, _ := strings.Cut(m.ClientURLs[0], "://")
	if strings.HasPrefix(scheme, "unix") {
		return net.Dial("unix", filepath.Join(m.Dir, address))
	}
	return net.Dial("tcp", address)
}

// FreeAddresses returns distinct free addresses, as host:port.
func FreeAddresses(count int) ([]string, error) {
	// On 127.0.0.1, another test could take a port while the member restarts.
	host := net.IPv4(127, 1, byte(os.Getpid()>>8), byte(os.Getpid()))

	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", host.String()+":0")
		if err != nil {
			return nil, err
		}
		// All listeners stay open until the end, which rules out duplicates.
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}
