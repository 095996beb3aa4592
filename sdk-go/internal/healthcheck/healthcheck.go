// Package healthcheck runs the health checks of registrations and leaders (E-9).
package healthcheck

import (
	"context"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/folkmoot/folkmoot/sdk-go/internal/redaction"
)

const (
	// Interval is the time between a result and the next check.
	Interval = 5 * time.Second
	// FailuresMin is the number of failures in a row that make a process unhealthy.
	FailuresMin = 3
	// PassesMin is the number of passes in a row that make it healthy again.
	PassesMin = 2

	timeout        = 3 * time.Second
	reasonBytesMax = 120
)

// Runner calls a check, one call at a time. It is not safe for concurrent use.
type Runner[Health any] struct {
	// running receives the result of the open call. It is nil without one.
	running chan result[Health]
}

type result[Health any] struct {
	health Health
	reason string
}

// Run returns the result of one check. After a timeout or a panic, it returns failed with that reason.
func (r *Runner[Health]) Run(
	ctx context.Context, check func(context.Context) (Health, string), failed Health,
) (health Health, reason string) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	timedOut := "timed out after " + timeout.String()

	// A check that ignores its context would otherwise leave one more goroutine in each interval.
	if !r.AwaitOpenCall(ctx) {
		return failed, timedOut
	}
	running := make(chan result[Health], 1)
	r.running = running
	go func() {
		outcome := result[Health]{failed, "check panicked"}
		defer func() {
			// The value of the panic stays out of the reason, because it may contain a secret.
			_ = recover()
			running <- outcome
		}()
		outcome.health, outcome.reason = check(ctx)
	}()

	select {
	case outcome := <-running:
		r.running = nil
		if ctx.Err() == nil {
			return outcome.health, outcome.reason
		}
	case <-ctx.Done():
	}
	return failed, timedOut
}

// AwaitOpenCall discards the result of a call that has timed out. It returns false if ctx ends first.
func (r *Runner[Health]) AwaitOpenCall(ctx context.Context) bool {
	if r.running == nil {
		return true
	}
	select {
	case <-r.running:
		r.running = nil
		return true
	case <-ctx.Done():
		return false
	}
}

// OneLine cuts a reason to one line of 120 bytes.
func OneLine(text string) string {
	var line strings.Builder
	for _, letter := range strings.TrimSpace(redaction.Redact(text)) {
		if disturbsLine(letter) {
			letter = ' '
		}
		if line.Len()+utf8.RuneLen(letter) > reasonBytesMax {
			break
		}
		line.WriteRune(letter)
	}
	return strings.TrimSpace(line.String())
}

// disturbsLine reports whether a character controls a terminal, ends a line, or changes the direction of the text.
func disturbsLine(letter rune) bool {
	isSeparatorOrOverride := '\u2028' <= letter && letter <= '\u202e'
	isIsolate := '\u2066' <= letter && letter <= '\u2069'
	return unicode.IsControl(letter) || isSeparatorOrOverride || isIsolate
}
