package bolt

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
)

var (
	// ErrCorrupt means that the file is damaged. Open has not changed it.
	ErrCorrupt = errors.New("the database is damaged")
	// ErrUnknownFormat means that this version does not support the format of the file.
	ErrUnknownFormat = errors.New("the database has an unknown format")
	// ErrInUse means that another process has the file open.
	ErrInUse = errors.New("the database is already in use by another daemon")
)

func corruptionError(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

// adviceFor returns what the operator should do about err.
func adviceFor(err error) string {
	switch {
	case errors.Is(err, ErrCorrupt):
		return "the file was not changed: check the drive, move the database and any file " + walSuffix + " of it elsewhere, " +
			"reboot this machine to end its VMs, run 'blixard node remove --lost NODE', and let it join as a new node; " +
			"'blixard disk list --orphaned' then shows its disks"
	case errors.Is(err, ErrUnknownFormat):
		return "the file was not changed: start the version of Blixard that has written it"
	case errors.Is(err, ErrInUse):
		return "stop that daemon, or start this one with another --data-dir"
	case isErrno(err, syscall.ENOSPC), isErrno(err, syscall.EDQUOT):
		return "acknowledged changes are safe: free disk space, and start the node again"
	case isErrno(err, syscall.EFBIG):
		return "acknowledged changes are safe: raise the limit on file sizes, and start the node again"
	case errors.Is(err, os.ErrPermission):
		return "allow the user of the daemon to read and write there"
	case errors.Is(err, os.ErrNotExist):
		return "create the directory first"
	default:
		return "check the drive and its file system, then start the node again"
	}
}

// isErrno reports whether err is errno. bbolt keeps only the text of some errors.
func isErrno(err error, errno syscall.Errno) bool {
	return errors.Is(err, errno) || strings.HasSuffix(err.Error(), ": "+errno.Error())
}
