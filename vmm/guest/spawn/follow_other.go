//go:build !amd64

package spawn

import "golang.org/x/sys/unix"

// cloneAndFollow fails, because all guests have amd64.
func cloneAndFollow(int, uintptr, int) int { return -int(unix.ENOSYS) }
