package executor

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/firecracker"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/driver/qemu"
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
	// QEMU has its CPU models, or the reason why they are unknown.
	cpus    qemu.CPUs
	cpusErr error
}

// isReplaced reports whether the program has changed since its test, as after an upgrade.
func (i installedHypervisor) isReplaced() bool {
	if i.file == nil {
		return false
	}
	now, err := os.Stat(i.program)
	if err != nil {
		return true
	}
	return !os.SameFile(now, i.file) || !now.ModTime().Equal(i.file.ModTime())
}

// areDoubtfulFor reports whether another test could change how a VM starts.
func (t *tools) areDoubtfulFor(a *logv1.Assignment, use kvm.Use) bool {
	found := t.hypervisors[a.GetHypervisor()]
	if found.err != nil || found.isReplaced() {
		return true
	}

	lacksShares := t.sharesErr != nil && len(a.GetSpec().AttachedShares()) > 0
	return lacksShares || t.isKVMDoubtful(use)
}

// isKVMDoubtful reports whether a failed test of KVM should be repeated now.
func (t *tools) isKVMDoubtful(use kvm.Use) bool {
	return use != kvm.No && t.isKVMTestDue()
}

func (t *tools) isKVMTestDue() bool {
	return !t.kvm.Usable && time.Now().After(t.kvmRetry)
}

// The limits of one test of a program. The first is short, because the host's facts wait for it.
var (
	firstTestTimeout = 10 * time.Second
	laterTestTimeout = time.Minute
)

// The delay before failed tests are repeated doubles from minRetest to maxRetest.
const (
	minRetest = 2 * time.Second
	maxRetest = time.Minute
)

// untestedTools returns the tools before the first findTools. The error means that the configuration
// requires KVM, which is missing.
func (h *Host) untestedTools() (*tools, error) {
	acceleration, err := kvm.Probe(h.cfg.KVM, h.paths.run, h.bootID)
	if err != nil {
		return nil, err
	}

	return &tools{
		since:      time.Now(),
		kvm:        acceleration,
		kvmRetry:   time.Now().Add(minRetest),
		virtiofsd:  &virtiofsd{allowed: h.cfg.AllowPaths},
		sharesErr:  errNotTested,
		bridgesErr: errNotTested,
	}, nil
}

var errNotTested = errors.New("not tested yet")

// testedTools returns the newest results. The first call runs the tests, and other calls wait for them.
func (h *Host) testedTools() *tools {
	h.firstTests.Do(func() { h.findTools(firstTestTimeout) })
	return h.tools.Load()
}

// retestTools runs the first tests if New has left them out, and repeats failed tests until the host is closed.
func (h *Host) retestTools() {
	h.testedTools()

	delay := minRetest
	for ctxtime.Sleep(h.ctx, delay) {
		h.findTools(laterTestTimeout)
		delay = min(2*delay, maxRetest)
	}
}

// findTools runs the tests that have not succeeded yet, and reports the facts that have changed.
func (h *Host) findTools(timeout time.Duration) {
	h.toolsMu.Lock()
	defer h.toolsMu.Unlock()
	old := h.tools.Load()
	next := *old

	if next.isKVMTestDue() {
		h.retestKVM(&next)
	}
	if next.bridgesErr != nil {
		next.bridgesErr = h.links.Check()
		h.logIfNew("this host can't attach VMs to networks", old.bridgesErr, next.bridgesErr)
	}
	if next.sharesErr != nil {
		found, err := h.findVirtiofsd(timeout)
		next.sharesErr = err
		if err == nil {
			next.virtiofsd = found
		}
		h.logIfNew("this host can't share directories with VMs of images", old.sharesErr, next.sharesErr)
	}

	hasKVMChanged := next.kvm != old.kvm
	next.hypervisors = map[blixardv1.Hypervisor]installedHypervisor{}
	for _, kind := range hypervisor.Table {
		found := old.hypervisors[kind.Hypervisor]
		if h.cfg.allowsHypervisor(kind.Hypervisor) && (hasKVMChanged || found.needsRetest()) {
			found = h.retestHypervisor(kind, found, next.kvm.Usable, timeout)
		}
		next.hypervisors[kind.Hypervisor] = found
	}

	// Closing the host cancels the tests, so their failures mean nothing.
	if h.ctx.Err() != nil {
		return
	}
	h.tools.Store(&next)
	h.updateFacts(func(facts *logv1.HostFacts) {
		h.describeTools(&next, facts)
		h.areFactsComplete = true
	})
}

// retestKVM probes an unusable KVM again, and stores the result in next.
func (h *Host) retestKVM(next *tools) {
	if result, err := kvm.Probe(h.cfg.KVM, h.paths.run, h.bootID); err == nil && result.Usable {
		h.cfg.Log.Info("KVM is usable now: VMs use it from their next start", "why", result.Why)
		next.kvm = result
	}

	// A probe can take seconds, so the delay grows with the time since the first test.
	delay := min(time.Since(next.since), time.Hour)
	next.kvmRetry = time.Now().Add(delay)
}

// needsRetest reports whether a part of the last test has failed, or the hypervisor was replaced since.
func (i installedHypervisor) needsRetest() bool {
	return i.driver == nil || i.jailerWhy != "" || i.cpusErr != nil || i.isReplaced()
}

// retestHypervisor looks for a hypervisor, and logs what is new.
func (h *Host) retestHypervisor(kind hypervisor.Kind, old installedHypervisor, useKVM bool, timeout time.Duration) installedHypervisor {
	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()
	found := h.findHypervisor(ctx, kind, useKVM)
	h.logIfNew(kind.Name+" is not available", old.err, found.err)
	h.logIfNew("this host can't run VMs with a CPU model", old.cpusErr, found.cpusErr)

	// A test without a result does not replace a driver that has worked.
	if old.driver != nil && errors.Is(found.err, driver.ErrNoAnswer) {
		return old
	}

	isNew := old.driver == nil || old.version != found.version
	if found.driver != nil && isNew {
		h.cfg.Log.Info("found a hypervisor", "hypervisor", kind.Name, "program", found.program, "version", found.version, "kvm", useKVM)
	}
	if found.jailerWhy != "" && found.jailerWhy != old.jailerWhy {
		h.cfg.Log.Info("Firecracker runs without its jailer", "why", found.jailerWhy)
	}
	return found
}

// logIfNew logs the failure of a test, unless the previous test has failed in the same way.
func (h *Host) logIfNew(message string, old, err error) {
	if err == nil || h.ctx.Err() != nil {
		return
	}
	if old == nil || old.Error() != err.Error() {
		h.cfg.Log.Info(message, "why", err)
	}
}

// describeTools sets the facts that follow from the tests.
func (h *Host) describeTools(tested *tools, facts *logv1.HostFacts) {
	facts.Kvm = &logv1.KVM{Usable: tested.kvm.Usable, Why: tested.kvm.Why}
	facts.Bridges = tested.bridgesErr == nil

	facts.Shares = tested.sharesErr == nil
	facts.SharesWhy = ""
	if !facts.Shares {
		facts.SharesWhy = tested.sharesErr.Error()
	}

	jailed := tested.hypervisors[blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER]
	facts.Isolation.JailerWhy = jailed.jailerWhy
	facts.Isolation.Jailer = ""
	if jailed.jailer != nil {
		facts.Isolation.Jailer = jailed.jailer.Version
	}

	cpus := tested.hypervisors[blixardv1.Hypervisor_HYPERVISOR_QEMU].cpus
	facts.Cpu = &logv1.HostCPU{Id: driver.CPUModel(), Vendor: driver.CPUVendor(), Models: cpus.Models, Mitigations: cpus.Mitigations}

	h.describeHypervisors(tested, facts)
}

// describeHypervisors lists the hypervisors that VMs can use, and those that are installed but unusable.
func (h *Host) describeHypervisors(tested *tools, facts *logv1.HostFacts) {
	facts.Hypervisors = nil
	facts.UnusableHypervisors = nil
	for _, kind := range hypervisor.Table {
		found := tested.hypervisors[kind.Hypervisor]
		isUnusable := found.err != nil && !errors.Is(found.err, errNotInstalled)
		if isUnusable {
			unusable := &logv1.UnusableHypervisor{Hypervisor: kind.Hypervisor, Why: found.err.Error()}
			facts.UnusableHypervisors = append(facts.UnusableHypervisors, unusable)
			continue
		}

		isDenied := h.cfg.DenyProcess && kind.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_PROCESS
		if found.driver == nil || isDenied {
			continue
		}
		facts.Hypervisors = append(facts.Hypervisors, &logv1.HypervisorFact{
			Hypervisor:   kind.Hypervisor,
			Version:      found.version,
			Kvm:          tested.kvm.Usable && kind.Program != "",
			Capabilities: h.capabilitiesOf(kind, found.version),
		})
	}
}

// capabilitiesOf returns the capabilities of a hypervisor, without those for which this host lacks something.
func (h *Host) capabilitiesOf(kind hypervisor.Kind, version string) []logv1.Capability {
	isUnavailable := func(capability logv1.Capability) bool {
		switch capability {
		case logv1.Capability_CAPABILITY_MIGRATE:
			return h.cfg.OpenMigration == nil
		case logv1.Capability_CAPABILITY_COPIES:
			return needsDiskFiles(kind.Hypervisor) && !h.canMountDisks()
		default:
			return false
		}
	}
	return slices.DeleteFunc(kind.CanAt(version).List(), isUnavailable)
}

// hasKVM reports whether VMs that start now use KVM.
func (h *Host) hasKVM() bool { return h.tools.Load().kvm.Usable }

// installed returns the result of the last test of a hypervisor.
func (h *Host) installed(k blixardv1.Hypervisor) installedHypervisor {
	return h.testedTools().hypervisors[k]
}
