package harness

import (
	"os"
	"os/exec"
)

// A Process is a child process with a log file. Its zero value has not started.
type Process struct {
	command *exec.Cmd
	logPath string
	// Closed when the process has exited.
	exited chan struct{}
}

// Launch kills the previous process, and starts command. It appends standard error to the file at logPath, and standard
// output too unless command has a writer for it.
func (p *Process) Launch(command *exec.Cmd, logPath string) error {
	p.Kill()

	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	command.Stderr = log
	if command.Stdout == nil {
		command.Stdout = log
	}
	if err := command.Start(); err != nil {
		return err
	}

	exited := make(chan struct{})
	go func() {
		command.Wait()
		close(exited)
	}()
	*p = Process{command: command, logPath: logPath, exited: exited}
	return nil
}

// Pid returns the id of the process, and false if no process runs.
func (p *Process) Pid() (int, bool) {
	if p.command == nil {
		return 0, false
	}
	select {
	case <-p.exited:
		return 0, false
	default:
		return p.command.Process.Pid, true
	}
}

// Wait waits until the started process has exited, and returns its exit code, or -1 after a signal.
func (p *Process) Wait() int {
	<-p.exited
	return p.command.ProcessState.ExitCode()
}

// Kill sends SIGKILL to the process, if there is one, and waits until it has exited.
func (p *Process) Kill() {
	if p.command != nil {
		p.command.Process.Kill()
		<-p.exited
	}
}

// LogTail returns the end of the log, which may come from earlier processes.
func (p *Process) LogTail() string {
	log, _ := os.ReadFile(p.logPath)
	return string(log[max(0, len(log)-logTailBytes):])
}
