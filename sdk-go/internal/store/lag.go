package store

import "time"

// lagInterval separates the ticks of a lag, and so is the least time that a member gets to reach a revision.
const lagInterval = 2 * time.Second

// lag notices that the member of a watch stream is behind a revision that the client has seen elsewhere (W-7).
type lag struct {
	// reached is the newest revision in a response.
	reached int64
	// seen is the newest revision that the client had seen at the last tick, and due the one at the tick before.
	seen, due int64
	isBehind  bool
}

// tick takes the newest revision that the client has seen. It returns whether to ask the member for its progress.
func (l *lag) tick(seen int64) bool {
	l.due = l.seen
	l.seen = seen
	return l.isOpen()
}

// isOpen reports whether the member has yet to show that it has the due revision.
func (l *lag) isOpen() bool { return l.reached < l.due }

// responded takes the revision of a response. Only the response to a progress request is sure to have the member's
// newest. It returns whether isBehind has changed.
func (l *lag) responded(revision int64, isProgress bool) bool {
	l.reached = max(l.reached, revision)
	wasBehind := l.isBehind
	l.isBehind = l.isOpen() && (wasBehind || isProgress)
	return l.isBehind != wasBehind
}
