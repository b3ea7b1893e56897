package executor

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
)

// setUpIsolation sets up cgroups and users for VMs, and returns which of them are available.
func (h *Host) setUpIsolation() (*logv1.Isolation, error) {
	found := new(logv1.Isolation)
	var err error
	found.BoundsWhy, err = h.openCgroups()
	if err != nil {
		return nil, err
	}
	if h.cgroups != nil {
		found.Bounds = h.cgroups.Bounds
	}

	found.UsersWhy, err = h.findUsers()
	if err != nil {
		return nil, err
	}
	if h.users != nil {
		found.Users = h.users.String()
	}

	if found.BoundsWhy != "" {
		h.cfg.Log.Info("some resources of VMs have no limit on this host", "bounds", found.Bounds, "why", found.BoundsWhy)
	}
	return found, nil
}

// openCgroups sets h.cgroups if possible, and returns why some limits are unavailable. Only a configured cgroup that
// can't be used is an error.
func (h *Host) openCgroups() (why string, err error) {
	if h.cfg.Cgroup == "none" {
		return "turned off by --cgroup none", nil
	}

	h.cgroups, err = cgroup.Open(h.cfg.Cgroup, hostIdentity(h.cfg.ClusterID, h.cfg.HostID))
	if err != nil && h.cfg.Cgroup != "" {
		return "", fmt.Errorf("cgroups for VMs: %w", err)
	}
	if err != nil {
		return err.Error(), nil
	}

	if h.cfg.Spawner.Cgroup == "" {
		h.cfg.Spawner.Cgroup = h.cgroups.Shims()
	}
	if h.cgroups.Missing != nil {
		return h.cgroups.Missing.Error(), nil
	}
	return "", nil
}

// BackgroundCgroup returns the directory of the cgroup for programs that yield to the VMs, or "" on a host without cgroups.
func (h *Host) BackgroundCgroup() string {
	if h.cgroups == nil {
		return ""
	}
	return h.cgroups.Background()
}

// prepareCgroup creates the VM's cgroup and returns the path for this attempt, or "" on a host
// without cgroups.
func (v *vm) prepareCgroup(action vmm.Action) (string, error) {
	if v.h.cgroups == nil {
		return "", nil
	}

	isEmulated := !v.h.hasKVM()
	limits := isolate.LimitsOf(action.Assignment, isEmulated)

	// The first VM that touches a page of a template also pays for that page of the sealed copy.
	if v.rec.Template != "" && v.h.testMachine().SealsTemplates() {
		limits.MemoryBytes += qemu.TemplateBytes(action.Assignment.Spec.MemoryMiB())
	}

	attempt := fmt.Sprintf("%d.%d.%d", action.Instance.Generation, action.Instance.Index, action.Instance.Attempt)
	return v.h.cgroups.Prepare(v.uid, attempt, limits)
}

func (v *vm) removeCgroup() error {
	if v.h.cgroups == nil {
		return nil
	}
	return v.h.cgroups.Remove(v.uid)
}
