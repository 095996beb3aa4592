//go:build linux || darwin

package httptransport

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// unsentBytesMax does not limit the bytes in flight.
const unsentBytesMax = 32 << 10

// limitUnsent lets writeTimeout tell a slow link from a dead one. The kernel otherwise accepts megabytes at once, and
// blocks the next write until a third of them have left.
func limitUnsent(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(descriptor uintptr) {
		// The connection also works in a sandbox that lacks this option.
		_ = unix.SetsockoptInt(int(descriptor), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, unsentBytesMax)
	})
}
