package main

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// These commands change the spec of an existing VM. Each version of the spec is a generation. Nix
// builds a new generation while the VM continues to run the old one.

func (c *VMUpdateCmd) Run(t *terminal, s *session) error {
	drafts, err := c.readDrafts(t)
	if err != nil {
		return err
	}
	if drafts != nil {
		return s.updateAll(drafts, c)
	}
	vm, err := s.getVM(c.Name)
	if err != nil {
		return err
	}
	d, err := c.draftFromFlags(vm)
	if err != nil {
		return err
	}
	return s.updateAll([]*draft{d}, c)
}

// readDrafts returns the specs in the files of -f, or nil if flags describe the change.
func (c *VMUpdateCmd) readDrafts(t *terminal) ([]*draft, error) {
	how := VMUpdateCmd{Name: c.Name, File: c.File, ValidateOnly: c.ValidateOnly, Restart: c.Restart}
	same := reflect.DeepEqual(how, *c)
	switch {
	case len(c.File) == 0 && c.Name == "":
		return nil, failure.Usagef("the name of the VM is missing: name the VM and what to change, or use -f FILE")
	case len(c.File) == 0 && same:
		return nil, &failure.Failure{Code: failure.ExitUsage, What: "nothing to change",
			Next: fmt.Sprintf("use -f FILE with the whole new spec, or flags such as --memory or --flake; 'blixard vm get %s --spec' prints the spec", c.Name)}
	case len(c.File) == 0:
		return nil, nil
	case !same:
		return nil, failure.Usagef("-f replaces the whole spec, and can't be combined with flags of the spec")
	}
	drafts, err := readAllSpecs(c.File, t)
	if err == nil && c.Name != "" && (len(drafts) != 1 || drafts[0].name != c.Name) {
		return nil, failure.Usagef("%s describes %s, not %s alone: leave out the name, or correct it", strings.Join(c.File, " and "), draftNames(drafts), c.Name)
	}
	return drafts, err
}

func draftNames(drafts []*draft) string {
	var s []string
	for _, d := range drafts {
		s = append(s, d.name)
	}
	return strings.Join(s, ", ")
}

// draftFromFlags returns the current spec of a VM with the flags applied.
func (c *VMUpdateCmd) draftFromFlags(vm *blixardv1.VM) (*draft, error) {
	d, err := draftOf(vm)
	if err != nil {
		return nil, err
	}
	if err := c.SpecFlags.applyFlags(d, "--restart-policy", c.RestartPolicy); err != nil {
		return nil, err
	}
	if err := c.detachVolumes(d.spec); err != nil {
		return nil, err
	}
	if len(c.Disk)+len(c.Volume)+len(c.Share) > 0 && c.OnHostLoss == "" {
		// Reset the policy to its default: the old one could lose the data of the new disk or share.
		d.spec.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	}
	err = c.SpecFlags.applySource(d, c.Argv)
	if err != nil && len(c.Argv) > 0 && c.Restart && !c.Process {
		return nil, failure.Usagef("unexpected argument %s; --restart restarts now, and --restart-policy sets the policy", c.Argv[0])
	}
	if err != nil {
		return nil, err
	}
	return d, c.setFields(d)
}

func (s *session) updateAll(drafts []*draft, c *VMUpdateCmd) error {
	byName, names, err := draftsByName(drafts)
	if err != nil {
		return err
	}
	prepare := func(name string) error { return s.prepareDraft(byName[name]) }
	update := func(id, name string) (vmResponse, error) {
		return s.updateVM(id, byName[name], c.ValidateOnly, c.Restart)
	}
	if c.ValidateOnly {
		return s.validateVMs("changed", names, prepare, update)
	}
	return s.changeVMs("update", names, prepare, update, upToDate)
}

// updateVM replaces the spec and the labels of a VM with those of a draft.
func (s *session) updateVM(requestID string, d *draft, validateOnly, restart bool) (vmResponse, error) {
	spec, err := d.publicSpec()
	if err == nil && d.existing == nil {
		d.existing, err = s.getVM(d.name)
	}
	if err != nil {
		return nil, err
	}
	r, err := s.API.VM.UpdateVM(s.ctx, &blixardv1.UpdateVMRequest{
		RequestId: requestID, Name: d.name, Uid: d.existing.GetUid(), Revision: d.existing.GetRevision(),
		Spec: spec, Labels: d.spec.Labels, UpdateMask: []string{"spec", "labels"}, ValidateOnly: validateOnly, Restart: restart})
	removed := maps.Clone(d.existing.GetLabels())
	for key := range d.spec.Labels {
		delete(removed, key)
	}
	if err == nil && len(removed) > 0 {
		fmt.Fprintf(s.err, "The update removes these labels of %s: %s\n", d.name, labelText(removed))
	}
	return r, err
}

// upToDate returns the conditions to wait for after a change of a spec. The host must have built the
// spec. A VM that restarts for the change, or does not run yet, must also have started.
func upToDate(vm *blixardv1.VM) []blixardv1.VMCondition {
	phase := vm.GetStatus().GetPhase()
	retries := vm.GetEffectiveSpec().GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER || vm.GetStatus().GetReason() == "BuildFailed"
	switch {
	case !shouldRun(vm):
		return nil
	case vm.GetStatus().GetRestartPending():
		return []blixardv1.VMCondition{vmStarted}
	case phase == blixardv1.VMPhase_VM_PHASE_PENDING, phase == blixardv1.VMPhase_VM_PHASE_BUILDING, phase == blixardv1.VMPhase_VM_PHASE_FAILED && retries:
		return []blixardv1.VMCondition{vmBuilt, vmStarted}
	}
	return []blixardv1.VMCondition{vmBuilt}
}

func (c *VMRollbackCmd) Run(s *session) error {
	return s.changeVMs("rollback", []string{c.Name}, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.RollbackVM(s.ctx, &blixardv1.RollbackVMRequest{RequestId: id, Name: name, Generation: c.To, Restart: c.Restart})
	}, upToDate)
}

func (c *VMBuildCmd) Run(s *session) error {
	if c.Restart && !c.Refresh {
		return failure.Usagef("--restart needs --refresh; 'blixard vm restart' restarts a VM with its newest build")
	}
	return s.changeVMs("build", c.Names, nil, func(id, name string) (vmResponse, error) {
		return s.API.VM.BuildVM(s.ctx, &blixardv1.BuildVMRequest{
			RequestId: id, Name: name, Refresh: c.Refresh, Prebuild: c.Prebuild, Restart: c.Restart})
	}, func(vm *blixardv1.VM) []blixardv1.VMCondition {
		if c.Prebuild != nil {
			return append(upToDate(vm), blixardv1.VMCondition_VM_CONDITION_PREBUILT)
		}
		return upToDate(vm)
	})
}

func (c *VMHistoryCmd) Run(g *Globals, s *session) error {
	vm, err := s.getVM(c.Name)
	if err != nil {
		return err
	}
	r, err := s.API.VM.ListVMGenerations(s.ctx, &blixardv1.ListVMGenerationsRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return s.printResult(g, r, func() table { return historyTable(vm, r.GetGenerations(), time.Now()) })
}

// historyTable lists the generations of a VM, newest first.
func historyTable(vm *blixardv1.VM, generations []*blixardv1.VMGeneration, now time.Time) table {
	t := table{
		head: []string{"GENERATION", "STATE", "WHAT", "MEMORY", "SIZE", "REPLACED"},
		wide: []string{"RUNNER"},
	}
	for _, g := range generations {
		n, memory, size := g.GetGeneration(), "default", ""
		if bytes := g.GetSpec().GetMemoryBytes(); bytes > 0 {
			memory = sizeText(bytes)
		}
		if bytes := g.GetBuild().GetSizeBytes(); bytes > 0 {
			size = bytesText(bytes)
		}
		t.names = append(t.names, fmt.Sprint(n))
		t.rows = append(t.rows, []string{fmt.Sprint(n), generationState(vm, n), sourceText(g.GetSpec()), memory, size, ageText(g.GetReplaceTime(), now), g.GetBuild().GetPath()})
	}
	if len(generations) > 1 {
		t.notes = []string{fmt.Sprintf("'blixard vm rollback %s [--to GENERATION]' restores an earlier spec.", vm.GetName())}
	}
	return t
}

// generationState returns the STATE column for generation n, such as "newest, running".
func generationState(vm *blixardv1.VM, n uint32) string {
	var s []string
	newest := n == vm.GetGeneration()
	if newest {
		s = append(s, "newest")
	}
	if vm.GetStatus().GetGeneration() == n && vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING {
		s = append(s, "running")
	}
	switch {
	case !newest || !usesNix(vm) || !shouldRun(vm):
	case vm.GetStatus().GetBuild().GetMessage() != "":
		s = append(s, "build failed")
	case needsBuild(vm):
		s = append(s, "building")
	}
	return strings.Join(s, ", ")
}

// sourceText returns a short description of the source that a spec boots.
func sourceText(s *blixardv1.VMSpec) string {
	switch {
	case s.GetFlake() != nil:
		from := s.GetFlake().GetRef()
		if p := s.GetFlake().GetPacked(); p != nil {
			from = "packed " + shortDigest(p)
		}
		if a := s.GetFlake().GetAttribute(); a != "" {
			from += "#" + a
		}
		return "flake " + from
	case s.GetNixos() != nil:
		var parts []string
		for _, m := range s.GetNixos().GetModules() {
			if p := m.GetFlakePart(); p != "" {
				parts = append(parts, p)
			}
		}
		if n := len(s.GetNixos().GetModules()) - len(parts); n > 0 {
			parts = append(parts, fmt.Sprintf("%d custom", n))
		}
		return strings.TrimSpace("nixos " + strings.Join(parts, ", "))
	case s.GetImage() != nil:
		return "image " + s.GetImage().GetReference()
	case s.GetBoot() != nil:
		return "kernel " + shortDigest(s.GetBoot().GetKernel())
	case s.GetProcess() != nil:
		return "process " + s.GetProcess().GetArgv()[0]
	}
	return ""
}

func shortDigest(a *blixardv1.ImageRef) string {
	return "sha256:" + a.GetDigest()[:min(12, len(a.GetDigest()))]
}

// buildNotes describes the build of a VM, the hosts that have it, and the generation of the next
// start.
func buildNotes(v *blixardv1.VM) (notes []string) {
	note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	st, gen := v.GetStatus(), v.GetGeneration()
	build := st.GetBuild()
	if build.GetPath() != "" {
		note("Runner: %s (%s with its dependencies), on %s", build.GetPath(), bytesText(build.GetSizeBytes()), cmp.Or(strings.Join(build.GetNodes(), ", "), "no host"))
	}
	others := build.GetPrebuildNodes()
	if len(others) > 0 {
		text := "Prepared on " + strings.Join(others, ", ")
		if missing := slices.DeleteFunc(slices.Clone(others), func(n string) bool { return slices.Contains(build.GetNodes(), n) }); len(missing) > 0 {
			text += "; pending on " + strings.Join(missing, ", ")
		}
		note("%s", text)
	}
	if n := v.GetSpec().GetPrebuild(); n > uint32(len(others)) && build.GetPath() != "" {
		note("The build should be prepared on %d hosts, but only %d others can run it; 'blixard vm explain %s' shows why", n, len(others), v.GetName())
	}
	runs := st.GetGeneration()
	switch {
	case gen <= 1 || runs == 0 || runs >= gen || !shouldRun(v):
	case build.GetMessage() != "":
		note("Spec generation %d could not be built; the VM runs with %d: %s", gen, runs, firstLine(build.GetMessage()))
		note("'blixard vm logs --build %s' shows the build log; 'blixard vm rollback %s' restores the earlier spec", v.GetName(), v.GetName())
	case !isBuilt(v):
		note("Spec generation %d is being built; the VM runs with %d until then", gen, runs)
	case st.GetRestartPending():
		note("Spec generation %d is built, and the VM is being restarted with it", gen)
	default:
		note("Spec generation %d is built, and takes effect at the next start (blixard vm restart %s); the VM runs with %d", gen, v.GetName(), runs)
	}
	return notes
}
