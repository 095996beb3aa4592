//go:build !linux && !darwin

package httptransport

import "syscall"

// limitUnsent has no effect, because this system lacks TCP_NOTSENT_LOWAT.
func limitUnsent(_, _ string, _ syscall.RawConn) error { return nil }
