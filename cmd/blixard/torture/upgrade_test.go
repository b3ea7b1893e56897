package torture_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/core/record"
)

// A cluster begins with the programs of testdata/releases/previous. During the first storms, its machines get those of the
// working tree, go back, and get the new ones again. The operator's commands are always those of the working tree.

// installRound gives each machine the same programs, one machine after the other.
type installRound struct {
	isPrevious bool
	programs   string // a directory
	waiting    []*tortureMachine
}

// previousVersionPrefix starts the version of the programs from scripts/build-previous.
const previousVersionPrefix = "previous-"

// installFirstPrograms gives each machine a directory with its own programs.
func (r *tortureRun) installFirstPrograms() {
	// Shims and block servers outlive an upgrade, and the previous ones would lack a planted bug.
	programs := e2e.ProgramDir()
	if *torturePlants == "" {
		programs = r.buildPrevious()
		r.rounds = []installRound{
			{programs: e2e.ProgramDir(), waiting: slices.Clone(r.machines)},
			{isPrevious: true, programs: programs, waiting: slices.Clone(r.machines)},
			{programs: e2e.ProgramDir(), waiting: slices.Clone(r.machines)},
		}
	}

	for _, m := range r.machines {
		m.Program = filepath.Join(r.t.TempDir(), daemonProgram)
		m.install(programs)
	}
}

func (r *tortureRun) buildPrevious() (dir string) {
	build := exec.CommandContext(r.ctx, "../../../scripts/build-previous")
	build.Stderr = os.Stderr
	out, err := build.Output()
	if err != nil {
		r.t.Fatalf("scripts/build-previous: %v", err)
	}
	return strings.TrimSpace(string(out))
}

// requirePreviousVersion ends a run whose upgrade would prove nothing.
func (r *tortureRun) requirePreviousVersion() {
	if len(r.rounds) == 0 {
		return
	}
	for _, m := range r.machines {
		version := orPanic(m.Status()).Status.GetVersion()
		if !strings.HasPrefix(version, previousVersionPrefix) {
			r.t.Fatalf("%s begins with the version %q, and not with the previous one", m.Name, version)
		}
		r.say("%s begins with the version %s", m.Name, version)
	}
}

// install replaces each program by a rename, as dpkg does. Running processes keep their old files.
func (m *tortureMachine) install(from string) {
	for _, name := range []string{daemonProgram, shimProgram, blockServerProgram, "blixard-guest"} {
		if _, err := os.Stat(filepath.Join(from, name)); err != nil && name == blockServerProgram {
			continue // an older version has none
		}
		to := filepath.Join(filepath.Dir(m.Program), name)
		e2e.MustRunTools(m.t, `cp "$1" "$2.new" && mv "$2.new" "$2"`, filepath.Join(from, name), to)
	}
}

// installOnMachines does at most count installations, one after the other.
func (r *tortureRun) installOnMachines(fault torture.Fault, count int) {
	r.installing.Lock()
	defer r.installing.Unlock()

	for range count {
		if len(r.rounds) > 0 && r.ctx.Err() == nil {
			r.injectWith(installOnMachine, fault)
		}
	}
}

// installOnMachine takes the steps of the package on the first candidate that waits in this round. A daemon that another
// fault keeps down starts with the installed program after that fault.
func installOnMachine(s *strike) {
	round := &s.rounds[0]
	isWaiting := func(m *tortureMachine) bool { return slices.Contains(round.waiting, m) }
	m := s.candidates[slices.IndexFunc(s.candidates, isWaiting)]
	round.waiting = slices.DeleteFunc(round.waiting, func(other *tortureMachine) bool { return other == m })
	if len(round.waiting) == 0 {
		s.rounds = s.rounds[1:]
	}

	if round.isPrevious {
		s.describe("%s goes back", m.Name)
	} else {
		s.describe("%s is upgraded", m.Name)
	}
	m.install(round.programs)
	m.mu.Lock()
	m.Signal(syscall.SIGTERM)
	m.mu.Unlock()

	if s.await("the installed daemon of "+m.Name, func() error { return m.checkDaemon(s.ctx, round.isPrevious) }) {
		s.describe("the daemon of %s runs beside these replaced programs: %v", m.Name, m.oldProcesses())
	}
}

// checkDaemon returns an error unless the daemon responds, and is the previous or the new one.
func (m *tortureMachine) checkDaemon(ctx context.Context, wantPrevious bool) error {
	ctx, cancel := context.WithTimeout(ctx, briefly)
	defer cancel()
	cluster, err := m.Node.Node.Status(ctx)
	if err != nil {
		return err
	}

	version := cluster.Status.GetVersion()
	if strings.HasPrefix(version, previousVersionPrefix) != wantPrevious {
		return fmt.Errorf("the daemon of %s has the version %s", m.Name, version)
	}
	return nil
}

// oldProcesses returns the processes whose file an upgrade has replaced.
func (m *tortureMachine) oldProcesses() (old []hostProcess) {
	for _, p := range m.processes() {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", p.PID)) // empty for a process that has ended
		if strings.HasSuffix(file, " (deleted)") {
			old = append(old, p)
		}
	}
	return old
}

// finishUpgrade gives the guests of a healthy cluster the new agent, and reports whether the upgrade is then complete.
func (r *tortureRun) finishUpgrade() bool {
	return r.await("the new daemons and routers", r.checkUpgraded) &&
		r.await("the new agent in each guest", r.patchOutdatedGuests) &&
		r.raiseClusterVersion() &&
		r.awaitHealth("after the upgrade")
}

// raiseClusterVersion is the last step of the guide to upgrades. It does nothing if the previous release has the same version.
func (r *tortureRun) raiseClusterVersion() bool {
	version := strconv.Itoa(record.MaxClusterVersion)
	settings := r.blixard(briefly, "cluster", "settings")
	if regexp.MustCompile(`(?m)^cluster-version\s+` + version + `\s`).MatchString(settings.out) {
		return true
	}

	hasAlert := func() error {
		if alerts := r.blixard(briefly, "alert", "list"); !strings.Contains(alerts.out, "UpgradeUnfinished") {
			return fmt.Errorf("%v", alerts)
		}
		return nil
	}
	return r.await("the alert about the unfinished upgrade", hasAlert) &&
		r.insist("cluster", "settings", "update", "--cluster-version", version) &&
		r.failToGoBack()
}

// failToGoBack gives the leader the previous programs, which must refuse its data, and then the new ones.
func (r *tortureRun) failToGoBack() bool {
	leader := (*r.roles.Load())[torture.Leader]
	m := r.machines[slices.IndexFunc(r.machines, func(m *tortureMachine) bool { return m.Name == leader })]
	restartWith := func(programs string) {
		m.install(programs)
		m.mu.Lock()
		defer m.mu.Unlock()
		m.Signal(syscall.SIGTERM)
	}

	restartWith(r.buildPrevious())
	defer restartWith(e2e.ProgramDir())
	return r.await("the refusal of the previous daemon", func() error {
		result := r.runCommand(r.command([]*tortureMachine{m}, briefly, "vm", "list"))
		if !strings.Contains(result.err, "older than the cluster") {
			return fmt.Errorf("%s: %v", m.Name, result)
		}
		r.say("%s can't go back after the cluster version has risen: %v", m.Name, result)
		return nil
	})
}

// checkUpgraded requires new daemons and routers. Shims and block servers may last as long as their VMs.
func (r *tortureRun) checkUpgraded() error {
	for _, m := range r.machines {
		if err := m.checkDaemon(r.ctx, false); err != nil {
			return err
		}
		for _, p := range m.oldProcesses() {
			if p.program() == daemonProgram || p.program() == routerProgram {
				return fmt.Errorf("%v on %s is still the old program", p, m.Name)
			}
		}
	}
	return nil
}

// patchOutdatedGuests takes the last step of docs/guides/upgrade.md, and returns an error if a VM is still outdated.
func (r *tortureRun) patchOutdatedGuests() error {
	if err := r.blixard(*tortureTimeout/2, "kernel", "upgrade").asError(); err != nil {
		return err
	}

	outdated := r.blixard(briefly, "kernel", "outdated", "-o", "name")
	if outdated.out != "" {
		return fmt.Errorf("these VMs are outdated: %s", outdated.out)
	}
	return outdated.asError()
}
