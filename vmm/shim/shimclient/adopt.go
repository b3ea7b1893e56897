package shimclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// Fate is the state of the VM in a directory.
type Fate string

const (
	None     Fate = "none"     // nothing was ever started here
	Alive    Fate = "alive"    // a shim answers
	Silent   Fate = "silent"   // a process exists, but the shim is stopped, starved or has ended
	Ended    Fate = "ended"    // ended, with an exit.json
	Vanished Fate = "vanished" // ended without an exit.json: the shim was killed
)

// State is the result of Adopt.
type State struct {
	Fate Fate
	// Shim is the hello if the fate is Alive, and otherwise the content of shim.json, or nil.
	Shim *shim.State
	Exit *shim.Exit // Ended
}

// ErrVanished means that a VM has ended, and its shim wrote no exit.json.
var ErrVanished = errors.New("the shim was killed and left no report")

const dialTimeout = 2 * time.Second

// Adopt returns the state of the VM in dir, and a connection to its shim if the fate is Alive.
func Adopt(dir string) (*Shim, State, error) {
	if _, err := vmdir.SocketPath(dir); err != nil {
		return nil, State{}, err
	}

	deadline := time.Now().Add(dialTimeout)
	for {
		dead, err := checkDead(dir)
		if err != nil {
			return nil, State{}, err
		}
		if dead {
			state, err := readEnded(dir)
			return nil, state, err
		}

		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		conn, err := dialShim(ctx, dir, nil)
		cancel()
		if err == nil {
			hello := conn.Hello()
			return conn, State{Fate: Alive, Shim: &hello}, nil
		}
		if errors.Is(err, errProtocol) {
			return nil, State{}, err
		}

		if time.Now().After(deadline) {
			state, err := readStateIfAny(dir)
			if err != nil {
				return nil, State{}, err
			}
			return nil, State{Fate: Silent, Shim: state}, nil
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// readEnded reads the files of a VM that has ended.
func readEnded(dir string) (State, error) {
	state, err := readStateIfAny(dir)
	if err != nil {
		return State{}, err
	}

	exit, err := readExit(dir)
	if err == nil {
		return State{Fate: Ended, Shim: state, Exit: exit}, nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return State{}, err
	}

	// Every start creates the lock file, so it distinguishes a killed shim from an unused directory.
	_, err = os.Lstat(filepath.Join(dir, vmdir.LockFile))
	if errors.Is(err, os.ErrNotExist) {
		return State{Fate: None}, nil
	}
	if err != nil {
		return State{}, fmt.Errorf("look for the lock of the VM: %w", err)
	}
	return State{Fate: Vanished, Shim: state}, nil
}

// Dead reports whether all processes of the VM in dir have ended. The lock must be free, the
// program gone, and the cgroup empty. Dead returns false after an error.
func Dead(dir string) bool {
	dead, err := checkDead(dir)
	return err == nil && dead
}

func checkDead(dir string) (bool, error) {
	held, err := vmdir.Held(vfs.OS, dir)
	if err != nil || held {
		return false, err
	}
	return unheldDead(dir)
}

// unheldDead reports whether processes without the lock have ended too. A program can close its
// descriptors, or leave children in its cgroup.
func unheldDead(dir string) (bool, error) {
	state, err := readState(dir)
	if errors.Is(err, os.ErrNotExist) {
		return true, nil // without shim.json, all started processes hold the lock
	}
	if err != nil {
		return false, err
	}

	if vmdir.Alive(state.VM) || vmdir.Alive(state.Shim) {
		return false, nil
	}
	if state.Cgroup == "" {
		return true, nil
	}
	return vmdir.CgroupEmpty(state.Cgroup)
}

// Sweep kills the shim of a directory and all processes of its VM, for the fates Silent and
// Vanished. Dead reports when they have ended.
func Sweep(dir string) error {
	state, err := readState(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	var errs []error
	for _, process := range []shim.Process{state.Shim, state.VM} {
		if vmdir.Alive(process) {
			errs = append(errs, vmdir.KillProcess(process))
		}
	}
	if state.Cgroup != "" {
		errs = append(errs, vmdir.KillCgroup(state.Cgroup, 10*time.Second))
	}
	return errors.Join(errs...)
}

const maxReport = 64 << 10

func readState(dir string) (*shim.State, error) { return readJSON[shim.State](dir, vmdir.StateFile) }
func readExit(dir string) (*shim.Exit, error)   { return readJSON[shim.Exit](dir, vmdir.ExitFile) }

// readStateIfAny returns nil if shim.json does not exist.
func readStateIfAny(dir string) (*shim.State, error) {
	state, err := readState(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	return state, err
}

func readJSON[T any](dir, name string) (*T, error) {
	b, err := vmdir.ReadFile(filepath.Join(dir, name), maxReport)
	if err != nil {
		return nil, fmt.Errorf("read a report of the shim: %w", err)
	}
	v := new(T)
	if err := json.Unmarshal(b, v); err != nil {
		return nil, fmt.Errorf("decode %s in %s: %w", name, dir, err)
	}
	return v, nil
}
