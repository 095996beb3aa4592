//go:build unix

package registry

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// pidNamespace returns a word that two processes share only if a process id means the same to both, or "" if it can't
// tell. All SDKs compute the same word.
func pidNamespace() string {
	if runtime.GOOS != "linux" {
		// Without containers, the host name is enough.
		host, _ := os.Hostname()
		return strings.ReplaceAll(host, " ", "-")
	}

	// /proc can belong to an outer namespace, where the same ids are other processes.
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return ""
	}

	var namespace syscall.Stat_t
	bootID, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	boot, _, isUUID := strings.Cut(string(bootID), "-")
	if cmp.Or(err, syscall.Stat("/proc/self/ns/pid", &namespace)) != nil || !isUUID {
		return ""
	}
	// A restarted container often gets the same inode and process ids, but its first process has another start time.
	return fmt.Sprintf("%s%x%s", boot, namespace.Ino, statField(1, startTimeField))
}

// Fields of /proc/PID/stat, counted from the one after the command's name.
const (
	stateField     = 0
	startTimeField = 19
)

// statField returns "" if the field can't be read.
func statField(pid uint32, index int) string {
	content, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// The command's name is in parentheses and can contain any character.
	stat := string(content)
	fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	if index >= len(fields) {
		return ""
	}
	return fields[index]
}

// hasExited reports whether no process with this id runs. Only Linux also recognizes one that has yet to be reaped.
func hasExited(pid uint32) bool {
	if state := statField(pid, stateField); state != "" {
		return state == "Z" || state == "X"
	}
	return pid <= math.MaxInt32 && syscall.Kill(int(pid), 0) == syscall.ESRCH
}
