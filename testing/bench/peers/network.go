package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	members       = 3
	mtu           = 9000
	probeInterval = 50 * time.Millisecond
	idleProbing   = time.Second
)

// peerIP is a member's address behind the relay.
func peerIP(member int) string { return fmt.Sprintf("10.0.0.%d", member+1) }

// clientIP is a member's address on its direct link to the clients.
func clientIP(member int) string { return fmt.Sprintf("10.1.%d.2", member) }

// A namespace is a thread in a network namespace of its own. Its sockets and child processes inherit the namespace.
// The namespace has no name, so the kernel removes it with its last process.
type namespace chan func()

func newNamespace() (namespace, error) {
	tasks := make(namespace)
	go func() {
		runtime.LockOSThread()
		for task := range tasks {
			task()
		}
	}()
	return tasks, tasks.run(func() error { return unix.Unshare(unix.CLONE_NEWNET) })
}

func (n namespace) run(task func() error) error {
	done := make(chan error)
	n <- func() { done <- task() }
	return <-done
}

// start starts a process that cannot outlive this one.
func (n namespace) start(command *exec.Cmd) error {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	return n.run(command.Start)
}

// Keeps the main thread out of the members' namespaces, because the process id names the clients' namespace.
func init() { runtime.LockOSThread() }

type network struct {
	namespaces [members]namespace
	// Each socket is connected to the echo server of the next member, which covers all pairs.
	probes [members]net.Conn
}

func newNetwork(ctx context.Context) (*network, error) {
	n := &network{}
	relay := self(ctx, roleRelay)
	for member := range members {
		device, err := n.addMember(member)
		if err != nil {
			return nil, fmt.Errorf("cannot create the network, which needs `ip` and access to /dev/net/tun: %w", err)
		}
		defer device.Close()
		relay.ExtraFiles = append(relay.ExtraFiles, device)
	}
	return n, n.namespaces[0].start(relay)
}

// addMember creates the namespace and the links of a member, and returns its TUN device.
func (n *network) addMember(member int) (device *os.File, err error) {
	if n.namespaces[member], err = newNamespace(); err != nil {
		return nil, err
	}

	link := fmt.Sprint("member", member)
	err = n.namespaces[member].run(func() (err error) {
		if device, err = openTun("peers"); err != nil {
			return err
		}
		err = ip(
			"link set lo up",
			fmt.Sprintf("address add %s/24 dev peers", peerIP(member)),
			fmt.Sprintf("link set peers mtu %d txqueuelen %d up", mtu, packetsMax),
			fmt.Sprintf("link add clients type veth peer name %s netns %d", link, os.Getpid()),
			fmt.Sprintf("address add %s/24 dev clients", clientIP(member)),
			"link set clients up",
		)
		if err != nil {
			return err
		}
		n.probes[member], err = startEcho(member)
		return err
	})
	if err != nil {
		return nil, err
	}
	return device, ip(fmt.Sprintf("address add 10.1.%d.1/24 dev %s", member, link), "link set "+link+" up")
}

func ip(commands ...string) error {
	command := exec.Command("ip", "-batch", "-")
	command.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	command.Stderr = os.Stderr
	return command.Run()
}

func openTun(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)

	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
}

// startEcho starts the echo server of a member, and returns a socket that is connected to that of the next member.
func startEcho(member int) (net.Conn, error) {
	const port = ":7"
	server, err := net.ListenPacket("udp", peerIP(member)+port)
	if err != nil {
		return nil, err
	}
	go func() {
		packet := []byte{0}
		for {
			if _, sender, err := server.ReadFrom(packet); err == nil {
				server.WriteTo(packet, sender)
			}
		}
	}()
	return net.Dial("udp", peerIP((member+1)%members)+port)
}

// probe returns the median round trip between the members. It fails if a packet is lost or returns early.
func (n *network) probe(ctx context.Context, length time.Duration) (time.Duration, error) {
	var samples []time.Duration
	packet := []byte{0}
	for start := time.Now(); len(samples) < members || time.Since(start) < length; time.Sleep(probeInterval) {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}

		socket := n.probes[len(samples)%members]
		socket.SetDeadline(time.Now().Add(requestTimeout))
		sent := time.Now()
		_, err := socket.Write(packet)
		if err == nil {
			_, err = socket.Read(packet)
		}
		elapsed := time.Since(sent)

		if err != nil {
			return 0, fmt.Errorf("the relay lost a probe: %w", err)
		}
		if elapsed < *roundTrip {
			return 0, fmt.Errorf("the relay did not delay a probe round_trip=%s", elapsed)
		}
		samples = append(samples, elapsed)
	}
	slices.Sort(samples)
	return percentile(samples, p50), nil
}
