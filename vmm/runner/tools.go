package runner

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/firecracker"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// tools is what a host has found of KVM, programs and kernel features. A value is never modified.
//
// Only a success is a lasting fact. A test may fail because the machine is still booting, and an
// operator may install a program later. So the host repeats each test that has failed.
type tools struct {
	since       time.Time // of the first test
	kvm         kvm.Result
	kvmRetry    time.Time // when to probe an unusable KVM again
	hypervisors map[blixardv1.Hypervisor]installedHypervisor
	virtiofsd   *virtiofsd // without a program if sharesErr is set
	sharesErr   error
	bridgesErr  error
}

// installedHypervisor is the result of looking for a hypervisor.
type installedHypervisor struct {
	program, version string
	file             os.FileInfo   // of the program when it was tested
	driver           driver.Driver // nil if err is set
	err              error
	// Firecracker has its jailer, or the reason why it runs without.
	jailer    *firecracker.Jailer
	jailerWhy string
}

// isReplaced reports whether the program has changed since its test, as after an upgrade.
func (i installedHypervisor) isReplaced() bool {
	if i.file == nil {
		return false
	}
	now, err := os.Stat(i.program)
	return err != nil || !os.SameFile(now, i.file) || !now.ModTime().Equal(i.file.ModTime())
}

// areDoubtfulFor reports whether another test could change how a VM starts.
func (t *tools) areDoubtfulFor(a *logv1.Assignment, use kvm.Use) bool {
	found := t.hypervisors[a.GetHypervisor()]
	return found.err != nil || found.isReplaced() || len(a.GetSpec().AttachedShares()) > 0 && t.sharesErr != nil || t.isKVMDoubtful(use)
}

// isKVMDoubtful reports whether a failed test of KVM should be repeated now.
func (t *tools) isKVMDoubtful(use kvm.Use) bool {
	return use != kvm.No && !t.kvm.Usable && time.Now().After(t.kvmRetry)
}

// The limits of one test of a program. The first is short, because the daemon's start waits for it.
var firstTestTimeout, laterTestTimeout = 10 * time.Second, time.Minute

// The delay before failed tests are repeated doubles from minRetest to maxRetest.
const minRetest, maxRetest = 2 * time.Second, time.Minute

// untestedTools returns the tools before the first findTools. The error means that the configuration
// requires KVM, which is missing.
func (h *Host) untestedTools() (*tools, error) {
	acceleration, err := kvm.Probe(h.cfg.KVM, h.paths.run, h.bootID)
	return &tools{
		kvm: acceleration, since: time.Now(), kvmRetry: time.Now().Add(minRetest),
		virtiofsd: &virtiofsd{allowed: h.cfg.AllowPaths}, sharesErr: errNotTested, bridgesErr: errNotTested,
	}, err
}

var errNotTested = errors.New("not tested yet")

// retestTools repeats failed tests until the host is closed.
func (h *Host) retestTools() {
	for delay := minRetest; ; delay = min(2*delay, maxRetest) {
		select {
		case <-h.ctx.Done():
			return
		case <-time.After(delay):
			h.findTools(laterTestTimeout)
		}
	}
}

// findTools runs the tests that have not succeeded yet, and reports the facts that have changed.
func (h *Host) findTools(timeout time.Duration) *tools {
	h.toolsMu.Lock()
	defer h.toolsMu.Unlock()
	old := h.tools.Load()
	t := *old
	if !t.kvm.Usable && time.Now().After(t.kvmRetry) {
		if now, err := kvm.Probe(h.cfg.KVM, h.paths.run, h.bootID); err == nil && now.Usable {
			h.cfg.Log.Info("KVM is usable now: VMs use it from their next start", "why", now.Why)
			t.kvm = now
		}
		t.kvmRetry = time.Now().Add(min(time.Since(t.since), time.Hour)) // a probe can take seconds
	}
	if t.bridgesErr != nil {
		t.bridgesErr = h.links.Check()
		h.logIfNew("this host can't attach VMs to networks", old.bridgesErr, t.bridgesErr)
	}
	if t.sharesErr != nil {
		var found *virtiofsd
		found, t.sharesErr = h.findVirtiofsd(timeout)
		if t.sharesErr == nil {
			t.virtiofsd = found
		}
		h.logIfNew("this host can't share directories with VMs of images", old.sharesErr, t.sharesErr)
	}
	t.hypervisors = map[blixardv1.Hypervisor]installedHypervisor{}
	for _, k := range hypervisor.Table {
		found := old.hypervisors[k.Hypervisor]
		if h.cfg.allowsHypervisor(k.Hypervisor) && (found.driver == nil || found.isReplaced() || found.jailerWhy != "" || t.kvm != old.kvm) {
			found = h.retestHypervisor(k, found, t.kvm.Usable, timeout)
		}
		t.hypervisors[k.Hypervisor] = found
	}
	if h.ctx.Err() != nil {
		return old
	}
	h.tools.Store(&t)
	h.updateFacts(func(f *logv1.HostFacts) { h.describeTools(&t, f) })
	return &t
}

// retestHypervisor looks for a hypervisor, and logs what is new.
func (h *Host) retestHypervisor(k hypervisor.Kind, old installedHypervisor, kvm bool, timeout time.Duration) installedHypervisor {
	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()
	found := h.findHypervisor(ctx, k, kvm)
	h.logIfNew(k.Name+" is not available", old.err, found.err)
	switch {
	case old.driver != nil && errors.Is(found.err, driver.ErrNoAnswer):
		return old
	case found.driver != nil && (old.driver == nil || old.version != found.version):
		h.cfg.Log.Info("found a hypervisor", "hypervisor", k.Name, "program", found.program, "version", found.version, "kvm", kvm)
	}
	if found.jailerWhy != "" && found.jailerWhy != old.jailerWhy {
		h.cfg.Log.Info("Firecracker runs without its jailer", "why", found.jailerWhy)
	}
	return found
}

func (h *Host) logIfNew(message string, old, err error) {
	if err != nil && h.ctx.Err() == nil && (old == nil || old.Error() != err.Error()) {
		h.cfg.Log.Info(message, "why", err)
	}
}

// describeTools sets the facts that follow from t.
func (h *Host) describeTools(t *tools, f *logv1.HostFacts) {
	f.Kvm = &logv1.KVM{Usable: t.kvm.Usable, Why: t.kvm.Why}
	f.Shares = t.sharesErr == nil
	f.SharesWhy = ""
	if !f.Shares {
		f.SharesWhy = t.sharesErr.Error()
	}
	f.Bridges = t.bridgesErr == nil
	fc := t.hypervisors[blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER]
	f.Isolation.Jailer = ""
	f.Isolation.JailerWhy = fc.jailerWhy
	if fc.jailer != nil {
		f.Isolation.Jailer = fc.jailer.Version
	}
	f.Hypervisors = nil
	f.UnusableHypervisors = nil
	for _, k := range hypervisor.Table {
		switch found := t.hypervisors[k.Hypervisor]; {
		case found.err != nil && !errors.Is(found.err, errNotInstalled):
			f.UnusableHypervisors = append(f.UnusableHypervisors, &logv1.UnusableHypervisor{Hypervisor: k.Hypervisor, Why: found.err.Error()})
		case found.driver == nil, h.cfg.DenyProcess && k.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_PROCESS:
		default:
			f.Hypervisors = append(f.Hypervisors, &logv1.HypervisorFact{
				Hypervisor: k.Hypervisor, Version: found.version, Kvm: t.kvm.Usable && k.Program != "",
				// Live migration needs a connection to other hosts.
				Capabilities: slices.DeleteFunc(k.CanAt(found.version).List(), func(c logv1.Capability) bool {
					return c == logv1.Capability_CAPABILITY_MIGRATE && h.cfg.OpenMigration == nil ||
						c == logv1.Capability_CAPABILITY_COPIES && needsDiskFiles(k.Hypervisor) && !h.canMountDisks()
				}),
			})
		}
	}
}

// hasKVM reports whether VMs that start now use KVM.
func (h *Host) hasKVM() bool { return h.tools.Load().kvm.Usable }

// installed returns the result of the last test of a hypervisor.
func (h *Host) installed(k blixardv1.Hypervisor) installedHypervisor {
	return h.tools.Load().hypervisors[k]
}
