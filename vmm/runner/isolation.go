package runner

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/runner/isolate"
	"github.com/blixard/blixard/vmm/runner/isolate/cgroup"
)

// setUpIsolation sets up cgroups and users for VMs, and returns which of them are available.
func (h *Host) setUpIsolation() (found *logv1.Isolation, err error) {
	found = new(logv1.Isolation)
	if h.cfg.Cgroup == "none" {
		found.BoundsWhy = "turned off by --cgroup none"
	} else if h.cgroups, err = cgroup.Open(h.cfg.Cgroup, h.cfg.ClusterID+" "+h.cfg.HostID); err != nil {
		if h.cfg.Cgroup != "" {
			return nil, fmt.Errorf("cgroups for VMs: %w", err)
		}
		found.BoundsWhy = err.Error()
	} else {
		found.Bounds = h.cgroups.Bounds
		if h.cgroups.Missing != nil {
			found.BoundsWhy = h.cgroups.Missing.Error()
		}
		if h.cfg.Spawner.Cgroup == "" {
			h.cfg.Spawner.Cgroup = h.cgroups.Shims()
		}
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

// prepareCgroup creates the VM's cgroup and returns the path for this attempt, or "" on a host
// without cgroups.
func (v *vm) prepareCgroup(a vmm.Action) (string, error) {
	if v.h.cgroups == nil {
		return "", nil
	}
	i := a.Instance
	attempt := fmt.Sprintf("%d.%d.%d", i.Generation, i.Index, i.Attempt)
	limits := isolate.LimitsOf(a.Assignment, !v.h.hasKVM())
	if v.rec.Template != "" && v.h.testMachine().SealsTemplates() { // the first VM that touches a page also pays for that page of the sealed copy
		limits.MemoryBytes += a.Assignment.Spec.MemoryBytes
	}
	return v.h.cgroups.Prepare(v.uid, attempt, limits)
}

func (v *vm) removeCgroup() error {
	if v.h.cgroups == nil {
		return nil
	}
	return v.h.cgroups.Remove(v.uid)
}

// wasOOMKilled reports whether the kernel killed the newest attempt for exceeding its memory limit.
func (v *vm) wasOOMKilled() bool { return v.h.cgroups != nil && v.h.cgroups.WasOOMKilled(v.uid) }

const oomMessage = "the VM used more memory than the limit for its spec and its hypervisor (memory.max of its cgroup), and was ended: " +
	"use more memory (vm update --memory)"
