package isolate

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// ErrVMProcess reports that a process belongs to a VM.
var ErrVMProcess = errors.New("the process belongs to a VM")

// RefuseVMs returns a function that fails for processes of VMs: hypervisors, and whatever they or
// their guests have started. Such a process must not control the cluster, not even as root. users
// is as for NewUsers, or NoUsers.
func RefuseVMs(users string) (func(pid int, uid uint32) error, error) {
	var vmUsers *Users // nil if VMs have no users of their own
	if users != "" && users != NoUsers {
		var err error
		vmUsers, err = parseUsers(users)
		if err != nil {
			return nil, err
		}
	}

	return func(pid int, uid uint32) error {
		if vmUsers != nil && vmUsers.contains(uid) {
			return fmt.Errorf("%w: user %d", ErrVMProcess, uid)
		}
		if err := refuseInVMCgroup(pid); err != nil {
			return err
		}
		return refuseBelowShim(pid)
	}, nil
}

// refuseInVMCgroup fails if a process is in the cgroup of a VM or of the shims.
func refuseInVMCgroup(pid int) error {
	cgroups, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cgroup")
	if err != nil {
		return err
	}
	if vmCgroup.Match(cgroups) {
		return fmt.Errorf("%w: cgroup %s", ErrVMProcess, bytes.TrimSpace(cgroups))
	}
	return nil
}

// vmCgroup matches the cgroups that package cgroup creates for VMs and their shims.
var vmCgroup = regexp.MustCompile(`(?m)^0::/(.*/)?blixard\.[0-9a-f]{12}/`)

// refuseBelowShim fails if a shim is among the ancestors of a process. Orphans of a VM can't leave
// it: the shim's init adopts them.
func refuseBelowShim(pid int) error {
	const maxRetries = 10
	for retries := 0; ; retries++ {
		err := checkAncestors(pid)

		// If an ancestor has ended during the check, the process has a new chain of ancestors.
		ancestorEnded := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH)
		if !ancestorEnded || retries == maxRetries {
			return err
		}
	}
}

// checkAncestors is one attempt of refuseBelowShim.
func checkAncestors(pid int) error {
	for pid > 0 {
		line, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
		if err != nil {
			return err
		}
		name, _, _ := strings.Cut(string(line), "\x00")
		if filepath.Base(name) == shimproc.Name {
			return fmt.Errorf("%w: the shim is process %d", ErrVMProcess, pid)
		}

		pid, err = vmdir.Parent(pid)
		if err != nil {
			return err
		}
	}
	return nil
}
