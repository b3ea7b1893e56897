package torture_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/shim"
)

// The faults in this file are what a cheap machine is like. So they last through all storms, and the cluster must
// heal while they last.

// beginLastingFaults begins the faults of --slow-disks, --bad-link and --broken-freezers. end records them.
func (r *tortureRun) beginLastingFaults() (end func()) {
	var ends []func()
	begin := func(kind, detail string, undo func()) {
		r.say("%s: %s", kind, detail)
		began := r.now()
		ends = append(ends, func() {
			undo()
			injection := torture.Injection{Span: torture.Span{From: began, To: r.now()}, Kind: kind, Detail: detail}
			r.note(func(record *torture.Record) { record.Faults = append(record.Faults, injection) })
		})
	}

	if delay := *tortureSlowDisks; delay > 0 {
		begin("slow-disks", fmt.Sprintf("each sync takes %v longer", delay), r.slowDownDisks(delay))
	}
	if delay := *tortureBadLink; delay > 0 {
		m := r.machines[r.seed%uint64(len(r.machines))]
		detail := fmt.Sprintf("the frames to %s take about %v, and it loses %d%% of its frames", m.Name, delay, badLinkLossPercent)
		begin("bad-link", detail, r.spoilLink(m, delay))
	}
	if *tortureFreezers {
		begin("broken-freezers", "each freeze of a VM fails", r.breakFreezers())
	}

	return func() {
		for _, end := range ends {
			end()
		}
	}
}

func (r *tortureRun) slowDownDisks(delay time.Duration) (undo func()) {
	var dirs []string
	for _, m := range r.machines {
		dirs = append(dirs, m.disk.Dir)
	}

	speedUp := r.syncs.Delay(delay, dirs...)
	return func() {
		speedUp()
		r.say("slow-disks has delayed %d syncs", r.syncs.Delayed())
		if r.syncs.Delayed() == 0 && r.ctx.Err() == nil {
			r.addProblem("--slow-disks has delayed no sync")
		}
	}
}

const badLinkLossPercent = 1

// spoilLink gives the link of a machine losses, and a delay that varies by half in both directions.
func (r *tortureRun) spoilLink(m *tortureMachine, delay time.Duration) (undo func()) {
	stopLosses := r.beginDropping("bad_link", lossRules(m, badLinkLossPercent)...)

	// A boot replaces the link, so the new one needs its delay too.
	var delayed *netnstest.Namespace
	stopDelay := func() {}
	stopWatching := r.repeat(restartDelay/4, func() {
		network := m.network()
		if network == delayed {
			return
		}

		stopDelay()
		stopDelay = func() {}
		undo, err := r.rig.LAN.DelayBetween(r.rig.Number(m.Node), delay/2, delay*3/2)
		if err != nil {
			return // the machine is getting a new link, or delay-link was faster
		}
		r.say("bad-link: the present link of %s has its delay", m.Name)
		stopDelay = undo
		delayed = network
	})

	return func() {
		stopWatching()
		stopDelay()
		stopLosses()
		if delayed == nil && r.ctx.Err() == nil {
			r.addProblem("--bad-link could not delay the link of %s", m.Name)
		}
	}
}

// breakFreezers lets each write of a shim to its cgroup.freeze fail, with one strace for each shim.
func (r *tortureRun) breakFreezers() (undo func()) {
	e2e.SkipWithoutTools(r.t, "strace")
	log := filepath.Join(r.out, "freezers.log")
	tracers := map[shim.Process]*exec.Cmd{}

	stopWatching := r.repeat(restartDelay/4, func() {
		for _, m := range r.machines {
			for _, process := range m.processesOf(shimProgram) {
				freezer := openFreezerOf(process.PID)
				if freezer == "" || tracers[process.Process] != nil {
					continue
				}

				tracer := exec.Command("strace", "--follow-forks", "-qq", "--output-append-mode", "--output", log, "--signal=none",
					"--trace=write", "--inject=write:error=EIO", "--trace-path", freezer, "--attach", strconv.Itoa(process.PID))
				orPanic(0, tracer.Start())
				tracers[process.Process] = tracer
			}
		}
	})

	return func() {
		stopWatching()
		for _, tracer := range tracers {
			_ = tracer.Process.Signal(syscall.SIGTERM) // most have ended with their shims
			_ = tracer.Wait()
		}

		calls, _ := os.ReadFile(log) // without a file, no freeze has failed
		failed := strings.Count(string(calls), "(INJECTED)")
		r.say("broken-freezers has failed %d freezes", failed)
		if failed == 0 && r.ctx.Err() == nil {
			r.addProblem("--broken-freezers has failed no freeze: add a fault that ends a lease, such as isolate")
		}
	}
}

// openFreezerOf returns the path of the cgroup.freeze that a process has opened, or "".
func openFreezerOf(pid int) string {
	for _, descriptor := range orPanic(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))) {
		path, _ := os.Readlink(descriptor) // it may have been closed meanwhile
		if filepath.Base(path) == "cgroup.freeze" {
			return path
		}
	}
	return ""
}
