package main

import (
	"fmt"
	"log"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// The relay fails when its queue is full, because a dropped packet would count as latency of a member.
	packetsMax = 4096
	// The TUN devices follow the standard streams.
	firstDevice = 3

	ipv4Version     = 4
	ipv4HeaderBytes = 20
)

type packet struct {
	due    time.Duration
	length int
	bytes  [mtu]byte
}

// recipient is the inverse of peerIP. The kernel's own IPv6 packets have no recipient.
func (p *packet) recipient() (member int, found bool) {
	isIPv4 := p.length >= ipv4HeaderBytes && p.bytes[0]>>4 == ipv4Version
	member = int(p.bytes[ipv4HeaderBytes-1]) - 1
	return member, isIPv4 && 0 <= member && member < members
}

// relay forwards each IP packet between the members' TUN devices after a delay. It replaces netem, which the kernels of
// small virtual machines lack. It has its own process, so that the clients cannot stall it.
func relay(delay time.Duration) error {
	// A goroutine that is locked to its thread pays two changes of thread for each preemption.
	runtime.UnlockOSThread()
	runtime.GOMAXPROCS(1)
	priority := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_FIFO, Priority: 1}
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_SCHED_SETATTR, 0, uintptr(unsafe.Pointer(&priority)), 0); errno != 0 {
		log.Printf("the relay has no real-time priority, so load adds to the delay; run as root: %v", errno)
	}

	var devices [members]unix.PollFd
	for member := range devices {
		devices[member] = unix.PollFd{Fd: int32(firstDevice + member), Events: unix.POLLIN}
	}

	queue := make([]packet, packetsMax)
	var received, sent int
	start := time.Now()
	for {
		timeout := time.Second
		for ; sent < received; sent++ {
			oldest := &queue[sent%packetsMax]
			if remaining := oldest.due - time.Since(start); remaining > 0 {
				timeout = remaining
				break
			}
			if member, found := oldest.recipient(); found {
				if _, err := unix.Write(firstDevice+member, oldest.bytes[:oldest.length]); err != nil {
					return fmt.Errorf("the relay cannot send: %w", err)
				}
			}
		}

		if errno := poll(&devices, timeout); errno == unix.EINTR {
			continue
		} else if errno != 0 {
			return fmt.Errorf("the relay cannot poll: %w", errno)
		}

		for _, device := range devices {
			if device.Revents == 0 {
				continue
			}
			if received-sent == packetsMax {
				return fmt.Errorf("the queue of the relay is full, lower the rate packets=%d", packetsMax)
			}
			newest := &queue[received%packetsMax]
			newest.due = time.Since(start) + delay
			var err error
			if newest.length, err = unix.Read(int(device.Fd), newest.bytes[:]); err != nil {
				return fmt.Errorf("the relay cannot receive: %w", err)
			}
			received++
		}
	}
}

// poll waits for a packet. It bypasses Go's scheduler, which would wake other threads for each wait.
func poll(devices *[members]unix.PollFd, timeout time.Duration) syscall.Errno {
	limit := unix.NsecToTimespec(int64(timeout))
	_, _, errno := unix.RawSyscall6(
		unix.SYS_PPOLL, uintptr(unsafe.Pointer(devices)), members, uintptr(unsafe.Pointer(&limit)), 0, 0, 0)
	return errno
}
