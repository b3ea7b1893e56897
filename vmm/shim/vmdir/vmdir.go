// Package vmdir is the run directory of a VM, which its shim and the daemon share:
//
//	lock        held while anything of the VM lives; its content means nothing
//	start.json  the request to start, by the daemon        (shim.Start)
//	shim.json   who runs, by the shim, at start          (shim.State)
//	shim.sock   where the shim listens, mode 0600
//	shim.log    what the shim itself had to say
//	exit.json   the end, by the shim, its last act       (shim.Exit)
//
// The lock belongs to an open file description (F_OFD_SETLK). Children inherit it, and it is free
// when the last of them has ended. Unlike flock, it can be tested without being taken.
package vmdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
)

// Names of the files.
const (
	LockFile  = "lock"
	StartFile = "start.json"
	StateFile = "shim.json"
	Socket    = "shim.sock"
	LogFile   = "shim.log"
	ExitFile  = "exit.json"
)

// ErrPathTooLong means that the path of the socket would exceed the kernel's limit.
var ErrPathTooLong = errors.New("path too long for a unix socket")

const maxSocket = 107 // sun_path has 108 bytes, one of them NUL

// SocketPath returns the path of the shim's socket.
func SocketPath(dir string) (string, error) {
	p := filepath.Join(dir, Socket)
	if len(p) > maxSocket {
		return "", fmt.Errorf("%w: %s has %d bytes, and the limit is %d: use a shorter run directory",
			ErrPathTooLong, p, len(p), maxSocket)
	}
	return p, nil
}

// WriteJSON writes a file atomically and durably.
func WriteJSON(dir, name string, v any) error {
	return vfs.WriteJSON(vfs.OS, filepath.Join(dir, name), v)
}

// ReadFile is [vfs.ReadFile] on the file system of Linux.
func ReadFile(path string, limit int64) ([]byte, error) { return vfs.ReadFile(vfs.OS, path, limit) }

// ReadStart returns the start file in a run directory.
func ReadStart(dir string) (shim.Start, error) {
	b, err := ReadFile(filepath.Join(dir, StartFile), shim.MaxStart)
	if err != nil {
		return shim.Start{}, err
	}
	return shim.DecodeStart(b)
}

// ReadState returns the state that the shim has last published in a run directory.
func ReadState(dir string) (state shim.State, err error) {
	b, err := ReadFile(filepath.Join(dir, StateFile), shim.MaxLine)
	if err != nil {
		return state, err
	}
	if err := json.Unmarshal(b, &state); err != nil {
		return state, fmt.Errorf("decode %s in %s: %w", StateFile, dir, err)
	}
	return state, nil
}
