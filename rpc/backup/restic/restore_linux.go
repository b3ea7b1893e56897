package restic

import (
	"context"
	"fmt"
	"os"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// restoreConnections is how many requests a restore has under way. restic's default of 5 leaves the line idle if each
// request gets only one piece, as for a volume that many backups have changed.
const restoreConnections = 16

// Restore writes the files of a snapshot that match one of the patterns into a directory. Unlike Dump, it reads
// neighbouring data with one request, and sends several requests at once.
//
// The directory gets only directories and regular files, without their owners, modes and extended attributes. A file
// uses only the space of what has arrived.
func (c *Client) Restore(ctx context.Context, snapshot, dir string, patterns []string) error {
	args := []string{"restore", "--no-lock", "--target=" + dir}
	for _, backend := range []string{"s3", "rest", "sftp"} {
		args = append(args, fmt.Sprintf("--option=%s.connections=%d", backend, restoreConnections))
	}
	for _, pattern := range patterns {
		args = append(args, "--include="+pattern)
	}

	err := c.run(ctx, command{args: append(args, "--", snapshot), onlyPlainFiles: true})
	if failure, ok := err.(*Error); ok && strings.Contains(failure.Detail, dir) && failure.Cause == ErrFull {
		return fmt.Errorf("the server has no space for the temporary files in %s", dir)
	}
	return err
}

// allowOnlyPlainFiles limits what the children of this thread can create. restic often runs as root, and a forged
// snapshot could have a link to /etc/passwd, followed by an empty file with the same name.
//
// The filter does not defend against restic itself, so it covers only the calls that Go's library uses.
func allowOnlyPlainFiles() error {
	const (
		refuse = unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)
		skip   = unix.SECCOMP_RET_ERRNO // the call succeeds, and has no effect
	)
	rules := []struct{ call, action uint32 }{
		{unix.SYS_SYMLINKAT, refuse},
		{unix.SYS_MKNODAT, refuse},
		{unix.SYS_FCHOWNAT, skip},
		{unix.SYS_FCHMODAT, skip},
		{unix.SYS_FCHMODAT2, skip},
		{unix.SYS_SETXATTR, skip},
		{unix.SYS_LSETXATTR, skip},
		{unix.SYS_FALLOCATE, skip},
	}

	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the number of the call
	for _, rule := range rules {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: rule.call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: rule.action})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	return nil
}
