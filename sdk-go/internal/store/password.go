package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// commandTimeoutMin limits a password command, unless the request timeout is longer.
	commandTimeoutMin = 10 * time.Second
	// While logins fail, the pause between two runs of a password command grows with a part of that time.
	rerunPauseMin = 500 * time.Millisecond
	rerunDivisor  = 8
	// A result that no call has taken for this long may be an expired token.
	resultAgeMax = time.Minute
	// outputGrace is the wait for the end of the output after the exit. A daemon may keep the pipe open.
	outputGrace = time.Second
	// In a token of Folkmoot, endMark precedes the fixed end of its login, in seconds since 1970.
	endMark = ".ends."
	// nestingVariable is set for a password command. One that calls folkmoot would otherwise start itself again and again.
	nestingVariable = "FOLKMOOT_IN_PASSWORD_COMMAND"
)

// passwordRun is one call of a slow source of passwords.
type passwordRun struct {
	// done is closed once the other fields are set.
	done     chan struct{}
	password string
	err      error
	endedAt  time.Time
}

func (r *passwordRun) isStale() bool {
	select {
	case <-r.done:
		return time.Since(r.endedAt) > resultAgeMax
	default:
		return false
	}
}

func halfwayOf(token string) time.Time {
	_, afterMark, _ := strings.Cut(token, endMark)
	digits, _, _ := strings.Cut(afterMark, ".")
	end, err := strconv.ParseInt(digits, 10, 64)
	remaining := time.Until(time.Unix(end, 0))
	if err != nil || remaining < 0 {
		return time.Time{}
	}
	return time.Now().Add(remaining / 2)
}

// renewAhead logs in again in the background once half of a login is over, so that keepalives don't have to wait for a
// password command (C-19).
func (s *Store) renewAhead() {
	current := s.login.token.Load()
	isHalfOver := !current.halfway.IsZero() && time.Now().After(current.halfway)
	if s.options.passwordIsSlow && isHalfOver && len(s.login.turn) == 0 {
		// After a failure, the next keepalive tries again.
		s.Go(func(ctx context.Context) { _ = s.renewToken(ctx, current) })
	}
}

// fetchPassword returns the password for a login. The caller holds the turn. A command outlasts a call that gives up,
// and the next call takes its result (C-19).
func (s *Store) fetchPassword(ctx context.Context) (string, error) {
	if !s.options.passwordIsSlow {
		return s.options.Password(ctx)
	}

	pause := min(rerunPauseMin+s.login.waited()/rerunDivisor, refusedPauseMax)
	if last := s.login.lastRun; last != nil && s.login.running == nil && time.Since(last.endedAt) < pause {
		return last.password, last.err
	}
	if s.login.running == nil || s.login.running.isStale() {
		s.login.running = s.startPasswordRun()
	}

	run := s.login.running
	select {
	case <-run.done:
		s.login.running = nil
		s.login.lastRun = run
		return run.password, run.err
	case <-ctx.Done():
		return "", ContextError(ctx)
	case <-s.ctx.Done():
		return "", ContextError(s.ctx)
	}
}

func (s *Store) startPasswordRun() *passwordRun {
	run := &passwordRun{done: make(chan struct{})}
	s.Go(func(ctx context.Context) {
		timeout := max(commandTimeoutMin, s.options.RequestTimeout)
		ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("timed out after %v", timeout))
		defer cancel()

		run.password, run.err = s.options.Password(ctx)
		run.endedAt = time.Now()
		close(run.done)
	})
	return run
}

// runPasswordCommand leaves the command and its output out of its errors, because they may be the secret (C-11).
func runPasswordCommand(ctx context.Context, line string) (string, error) {
	if os.Getenv(nestingVariable) != "" {
		return "", errors.New("a password command cannot use another one")
	}

	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	output := &boundedOutput{abort: abort}

	command := shell(line)
	command.Env = append(os.Environ(), nestingVariable+"=1")
	command.Stdout = output
	command.WaitDelay = outputGrace
	if err := command.Start(); err != nil {
		return "", err
	}
	dismiss := context.AfterFunc(ctx, func() { killPipeline(command.Process) })
	err := command.Wait()

	wasKilled := !dismiss()
	password := firstLine(output.text)
	switch {
	case wasKilled:
		return "", context.Cause(ctx)
	// An application that reaps all its children takes the status. The member still checks the password.
	case err != nil && !errors.Is(err, syscall.ECHILD) && !errors.Is(err, exec.ErrWaitDelay):
		return "", err
	case password == "":
		return "", errors.New("it printed no password")
	}
	return password, nil
}

// boundedOutput aborts a command that prints too much.
type boundedOutput struct {
	text  []byte
	abort context.CancelCauseFunc
}

func (o *boundedOutput) Write(chunk []byte) (int, error) {
	if len(o.text)+len(chunk) > fileBytesMax {
		err := errors.New("output exceeds 4 MiB")
		o.abort(err)
		return 0, err
	}
	o.text = append(o.text, chunk...)
	return len(chunk), nil
}

func firstLine(text []byte) string {
	line, _, _ := strings.Cut(strings.TrimPrefix(string(text), "\ufeff"), "\n")
	return strings.TrimSuffix(line, "\r")
}
