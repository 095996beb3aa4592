package httptransport

import (
	"sync"
	"time"
)

const (
	silenceMax = time.Second
	// warmUp is the time after a replacement in which a failure may come from its handshake, and so must not cause the
	// next replacement.
	warmUp = dialTimeout + handshakeTimeout
	// silencesMax bounds the entries of instances that have left.
	silencesMax = 4096
)

// silences finds the connections that may be dead.
//
// A timeout ends only one stream of HTTP/2, so a dead connection would stay in use. Frequent pings are no remedy: a gRPC
// server closes the connection for them, and a busy server misses them.
type silences struct {
	mutex sync.Mutex
	// since has the time of the first unanswered request to each address after its last response.
	since map[string]time.Time
	// replaced has the time of the last replacement for each address.
	replaced map[string]time.Time
}

// record notes the end of a request.
func (s *silences) record(addr string, begun time.Time, hasResponded bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if hasResponded {
		delete(s.since, addr)
		return
	}
	if begun.Before(s.replaced[addr].Add(warmUp)) {
		return
	}

	if s.since == nil || len(s.since)+len(s.replaced) >= silencesMax {
		s.since = map[string]time.Time{}
		s.replaced = map[string]time.Time{}
	}
	if s.since[addr].IsZero() {
		s.since[addr] = time.Now()
	}
}

// takeOverdue reports whether the connection to an address should be replaced, once for each silence.
func (s *silences) takeOverdue(addr string) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	since, isSilent := s.since[addr]
	if !isSilent || time.Since(since) < silenceMax {
		return false
	}
	delete(s.since, addr)
	s.replaced[addr] = time.Now()
	return true
}
