package torture_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/core/record"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A cluster begins with the programs of testdata/releases/previous. Its machines get those of the working tree during
// the first storms. The operator's commands are always those of the working tree.

// previousVersionPrefix starts the version of the programs from scripts/build-previous.
const previousVersionPrefix = "previous-"

// installFirstPrograms gives each machine a directory with its own programs.
func (r *tortureRun) installFirstPrograms() {
	// Shims and block servers outlive an upgrade, and the previous ones would lack a planted bug.
	programs := e2e.ProgramDir()
	if *torturePlants == "" {
		programs = r.buildPrevious()
		r.outdated = slices.Clone(r.machines)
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
	for _, m := range r.outdated {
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

// upgradeMachines upgrades at most count machines, one after the other.
func (r *tortureRun) upgradeMachines(fault torture.Fault, count int) {
	r.upgrading.Lock()
	defer r.upgrading.Unlock()

	for range min(count, len(r.outdated)) {
		if r.ctx.Err() == nil {
			r.injectWith(upgradeMachine, fault)
		}
	}
}

// upgradeMachine takes the steps of the package on the first outdated candidate. A daemon that another fault keeps down
// starts with the new program after that fault.
func upgradeMachine(s *strike) {
	isOutdated := func(m *tortureMachine) bool { return slices.Contains(s.outdated, m) }
	m := s.candidates[slices.IndexFunc(s.candidates, isOutdated)]
	s.outdated = slices.DeleteFunc(s.outdated, func(other *tortureMachine) bool { return other == m })

	s.describe("%s", m.Name)
	m.install(e2e.ProgramDir())
	m.mu.Lock()
	m.Signal(syscall.SIGTERM)
	m.mu.Unlock()

	if s.await("the new daemon of "+m.Name, func() error { return m.checkNewDaemon(s.ctx) }) {
		s.describe("the new daemon of %s runs beside these old programs: %v", m.Name, m.oldProcesses())
	}
}

func (m *tortureMachine) checkNewDaemon(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, briefly)
	defer cancel()
	cluster, err := m.Node.Node.Status(ctx)
	if err != nil {
		return err
	}

	if version := cluster.Status.GetVersion(); strings.HasPrefix(version, previousVersionPrefix) {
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

// checkUpgraded requires new daemons and routers, and the newest cluster version.
// Shims and block servers may last as long as their VMs.
func (r *tortureRun) checkUpgraded() error {
	for _, m := range r.machines {
		if err := m.checkNewDaemon(r.ctx); err != nil {
			return err
		}
		for _, p := range m.oldProcesses() {
			if p.program() == daemonProgram || p.program() == routerProgram {
				return fmt.Errorf("%v on %s is still the old program", p, m.Name)
			}
		}
	}

	ctx, cancel := context.WithTimeout(r.ctx, briefly)
	defer cancel()
	settings, err := r.api.API.Cluster.GetSettings(ctx, &blixardv1.GetSettingsRequest{})
	if err != nil {
		return err
	}
	if settings.ClusterVersion != record.MaxClusterVersion {
		return fmt.Errorf("the cluster is at version %d, and not at %d", settings.ClusterVersion, record.MaxClusterVersion)
	}
	return nil
}
