package executor

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/guestconn"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim/console"
)

// guestBoot is the part of the record for a guest that reports its boot. A value is never modified.
type guestBoot struct {
	// Console is the position in the log at which the attempt or its newest switch began. Earlier reports belong to other boots.
	Console string            `json:"console"`
	Report  *logv1.BootReport `json:"report"`
	// Addresses are those that the host offers the guest by DHCP.
	Addresses []string `json:"addresses,omitempty"`
}

const (
	bootPoll = 500 * time.Millisecond
	// Each new report becomes an entry in the cluster's log. So a guest has a budget of freeBootReports,
	// which regains one in each slowBootPoll.
	freeBootReports = 32
	slowBootPoll    = 30 * time.Second
)

// expectBoot records that a new attempt has not booted yet, if its guest reports that.
func (r *record) expectBoot(dir driver.Dir, interfaces []*logv1.InterfaceConfig) error {
	if r.Nix == nil || !nix.ReportsBoot(r.Nix.Booted) {
		return nil
	}

	var addresses []string
	for _, config := range interfaces {
		if prefix, err := netip.ParsePrefix(config.Address); err == nil && config.Bridge == "" {
			addresses = append(addresses, prefix.Addr().String())
		}
	}

	fromSnapshot := r.GuestBoot
	if err := r.resetBoot(dir, addresses); err != nil {
		return err
	}
	if fromSnapshot != nil {
		r.setBoot(fromSnapshot.Report)
	}
	return r.writeFile(dir.State)
}

// resetBoot makes the guest count as booting, until it writes another report to its console.
func (r *record) resetBoot(dir driver.Dir, addresses []string) error {
	end, err := console.End(dir.Console)
	if err != nil {
		return err
	}
	r.GuestBoot = &guestBoot{Console: end, Report: &logv1.BootReport{State: logv1.BootState_BOOT_STATE_BOOTING}, Addresses: addresses}
	return nil
}

// setBoot replaces the report of a guest that reports its boot, and reports whether that has changed
// it. A nil report changes nothing.
func (r *record) setBoot(report *logv1.BootReport) bool {
	if r.GuestBoot == nil || report == nil {
		return false
	}

	// The earlier system may report once more after a switch has begun.
	mayBeStale := r.SwitchProgram != "" && report.State == logv1.BootState_BOOT_STATE_BOOTED
	if mayBeStale || proto.Equal(report, r.GuestBoot.Report) {
		return false
	}
	r.GuestBoot = &guestBoot{Console: r.GuestBoot.Console, Report: report, Addresses: r.GuestBoot.Addresses}
	return true
}

// awaitsAgent reports whether the instance boots a kernel for containers, and its agent has not responded yet.
// A start from a template counts as a boot, because the agent has not met the VM's disks and interfaces yet.
func (r *record) awaitsAgent() bool {
	return r.Token != "" && !r.Resumed && !r.AgentUp
}

// isBooting reports whether the guest is known not to have finished its boot. Only containers and NixOS guests show that.
func (r *record) isBooting() bool {
	if r.GuestBoot != nil {
		return r.GuestBoot.Report.GetState() == logv1.BootState_BOOT_STATE_BOOTING
	}
	return r.awaitsAgent()
}

// noteProgramExit sets AgentUp if the agent has reported the end of its guest. A short program may end before the
// host has reached the agent.
func (v *vm) noteProgramExit() {
	if v.rec.awaitsAgent() && v.paths.ProgramExit() != nil {
		v.rec.AgentUp = true
	}
}

// awaitAgent sets AgentUp as soon as the agent of a booting guest responds.
func (v *vm) awaitAgent() {
	if !v.rec.awaitsAgent() {
		return
	}

	ctx := v.exited
	report := func() {
		if ctx.Err() == nil {
			v.rec.AgentUp = true
			v.saveRecord()
			v.sendReport()
		}
	}
	v.h.workers.Go(func() {
		if v.h.agents.WaitUntilUp(ctx, v.paths.Run, func() bool { return true }) == nil {
			v.q.push(report)
		}
	})
}

// bootWatcher has the newest report in the console of one attempt. Any goroutine may use it.
type bootWatcher struct {
	mu     sync.Mutex
	reader *guestconn.BootReader
	newest *logv1.BootReport // nil before the first
	stop   context.CancelFunc
}

// watchBoot records and reports each change of a live guest's boot until ctx ends. The result is nil if
// the guest does not report its boot.
func (v *vm) watchBoot(ctx context.Context) *bootWatcher {
	if v.rec.GuestBoot == nil {
		return nil
	}

	ctx, stop := context.WithCancel(ctx)
	watcher := &bootWatcher{reader: guestconn.NewBootReader(v.paths.Console, v.rec.GuestBoot.Console, v.rec.GuestBoot.Addresses), stop: stop}
	update := func() {
		if !v.alive || v.bootWatcher != watcher {
			return
		}
		if v.rec.setBoot(watcher.readNewest(ctx)) {
			v.saveRecord() // the log keeps only its newest output
			v.sendReport()
		}
	}
	v.h.workers.Go(func() {
		watcher.poll(ctx, func() { v.q.push(update) })
	})
	return watcher
}

// readNewest reads the new output, and returns the newest report, or nil. The receiver may be nil.
func (w *bootWatcher) readNewest(ctx context.Context) *logv1.BootReport {
	if w == nil {
		return nil
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if report, _ := w.reader.Next(ctx); report != nil { // after an error, the next call continues
		w.newest = report
	}
	return w.newest
}

// poll calls changed after each new report, until ctx ends. The poll outlasts the boot, because units
// can fail later, and cloud-hypervisor reboots a guest in the same process.
func (w *bootWatcher) poll(ctx context.Context, changed func()) {
	var last *logv1.BootReport
	var delay time.Duration
	var budget reportBudget
	for ctxtime.Sleep(ctx, delay) {
		delay = bootPoll
		if report := w.readNewest(ctx); !proto.Equal(report, last) {
			last = report
			changed()
			delay = budget.spend(time.Now())
		}
	}
}

// reportBudget limits how often a guest changes its report.
type reportBudget struct{ fullAt time.Time }

// spend counts a report, and returns the time until the next poll.
func (b *reportBudget) spend(now time.Time) time.Duration {
	debt := max(b.fullAt.Sub(now), 0) + slowBootPoll
	b.fullAt = now.Add(debt)
	return max(debt-freeBootReports*slowBootPoll, bootPoll)
}
