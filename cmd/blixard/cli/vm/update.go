package vm

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// These commands change the spec of an existing VM. Each version of the spec is a generation. Nix
// builds a new generation while the VM continues to run the old one.

type updateCmd struct {
	Name string   `arg:"" optional:"" help:"Name of the VM (default: the name in the file)." predictor:"vm"`
	Argv []string `arg:"" optional:"" help:"With --image or --process: the program and its arguments, after --."`

	File         []string `short:"f" sep:"none" placeholder:"FILE" help:"${update_file_help}" predictor:"file"`
	DryRun       bool     `help:"Check the request, and change nothing."`
	Now          bool     `help:"Restart the VM as soon as the new spec is ready."`
	DetachVolume []string `sep:"none" placeholder:"NAME" help:"Volume to detach. Repeatable." predictor:"volume"`

	SourceFlags `group:"What the VM runs:"`
	SpecFlags
	draft.NixFlags `group:"Flags of Nix, for a flake:"`
}

func (*updateCmd) Help() string {
	return "A missing flag leaves its field unchanged: the defaults below are those of a new VM. " +
		"The guest gets a change at its next start, or with --now. " +
		"Published ports, network aliases, labels, --rm, --on-host-loss and a lower --copies take effect at once. " +
		"So does --memory, up to the amount at the last start.\n\n" +
		"Variables, labels, volumes and disks are added to those of the VM, or replace the one with their name. " +
		"Other repeatable flags replace their list, and the value none empties it (except in --group-add). " +
		"--pull always follows a tag that has moved.\n\n" +
		"'blixard ps' has the names of VMs. For a service of a project, also change its file, or the next deploy may undo the update."
}

func (c *updateCmd) Run(cli *cmdclient.Client) error {
	drafts, err := c.readDrafts(cli.Terminal)
	if err != nil {
		return err
	}
	if drafts != nil {
		if err := c.ApplyTo(drafts...); err != nil {
			return err
		}
		if err := evaluateFlakesOfFiles(cli, drafts, c.Originals()); err != nil {
			return err
		}
		return c.updateAll(cli, drafts)
	}

	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}
	if err := requireWholeSpec(cli, vm); err != nil {
		return err
	}
	d, err := c.draftFromFlags(vm)
	if err != nil {
		return err
	}
	if err := c.ApplyTo(d); err != nil {
		return err
	}
	if err := c.completeUpdate(cli, d); err != nil {
		return err
	}

	uploads := renewal{cli: cli}
	if c.Now && !c.DryRun {
		uploads.renewDraft(d)
	}
	return uploads.finish(withVolumes(cli, d, c.DryRun, func() error { return c.updateAll(cli, []*draft.VM{d}) }))
}

// requireWholeSpec returns the right that a user lacks who has read a spec with hidden values. The update would
// otherwise be refused for those values.
func requireWholeSpec(cli *cmdclient.Client, vm *blixardv1.VM) error {
	if vm.Project != "" {
		return cli.Require(access.Deploy)
	}
	if vmspec.CheckNothingHidden(vm.Spec) == nil {
		return nil
	}

	if err := cli.Require(access.Edit); err != nil {
		return err
	}
	return cli.Require(access.ReachHost)
}

// readDrafts returns the specs in the files of -f, or nil if flags describe the change.
func (c *updateCmd) readDrafts(t *output.Terminal) ([]*draft.VM, error) {
	if len(c.File) == 0 {
		return nil, c.checkFlagsHaveChange()
	}
	if c.hasSpecFlags() {
		return nil, failure.Usagef("-f replaces the whole spec, and can't be combined with flags of the spec")
	}

	drafts, err := readAllSpecs(c.File, t)
	if err != nil {
		return nil, err
	}
	hasOnlyNamedVM := len(drafts) == 1 && drafts[0].Name == c.Name
	if c.Name != "" && !hasOnlyNamedVM {
		return nil, failure.Usagef("%s describes %s, not %s alone: leave out the name, or correct it",
			strings.Join(c.File, " and "), draftNames(drafts), c.Name)
	}
	return drafts, nil
}

// hasSpecFlags reports whether the command has a flag or an argument that changes the spec itself.
func (c *updateCmd) hasSpecFlags() bool {
	without := updateCmd{Name: c.Name, File: c.File, DryRun: c.DryRun, Now: c.Now}
	without.Pull = c.Pull
	without.ReuseFlag = c.ReuseFlag
	without.NixFlags = c.NixFlags
	return !reflect.DeepEqual(without, *c)
}

// checkFlagsHaveChange returns an error if a command without -f lacks the VM or the change.
func (c *updateCmd) checkFlagsHaveChange() error {
	if c.Name == "" {
		return failure.Usagef("the name of the VM is missing: name the VM and what to change, or use -f FILE")
	}
	if c.hasSpecFlags() || c.Pull != nil || len(c.ReuseOriginal) > 0 {
		return nil
	}

	next := "use -f FILE with the whole new spec, or flags such as --memory or --flake; " +
		"'blixard vm get " + c.Name + " --spec' prints the spec"
	return nothingToChange(c.Name, c.Now, next)
}

// nothingToChange returns the error for a command without a change. With --now, the user probably means an earlier change.
func nothingToChange(name string, now bool, next string) error {
	if now {
		next = "'blixard vm restart " + name + "' applies an earlier change; for a new one, " + next
	}
	return &failure.Failure{Code: failure.ExitUsage, What: "nothing to change", Next: next}
}

func draftNames(drafts []*draft.VM) string {
	var names []string
	for _, d := range drafts {
		names = append(names, d.Name)
	}
	return strings.Join(names, ", ")
}

// draftFromFlags returns the current spec of a VM with the flags applied.
func (c *updateCmd) draftFromFlags(vm *blixardv1.VM) (*draft.VM, error) {
	d := draft.Of(vm)
	if err := c.detachVolumes(d); err != nil {
		return nil, err
	}
	if err := c.applySource(d, c.Argv); err != nil {
		return nil, err
	}
	return d, c.apply(d)
}

func (c *updateCmd) updateAll(cli *cmdclient.Client, drafts []*draft.VM) error {
	byName, names, err := draftsByName(drafts)
	if err != nil {
		return err
	}

	prepare := func(name string) error { return c.prepare(cli, byName[name]) }
	update := func(id, name string) (*blixardv1.VM, error) {
		return update(cli, id, byName[name], c.DryRun, c.Now)
	}
	if c.DryRun {
		return validateVMs(cli, "changed", names, prepare, update)
	}

	return cli.ChangeAll(names, prepare, func(id, name string) (*cmdclient.Change, error) {
		vm, err := update(id, name)
		if err != nil {
			return nil, err
		}
		return c.awaitUpdate(cli, byName[name].Existing, vm, len(names) > 1), nil
	})
}

// awaitUpdate returns the wait for an update that the cluster has accepted. several is set if the command has other VMs too.
func (c *updateCmd) awaitUpdate(cli *cmdclient.Client, old, vm *blixardv1.VM, several bool) *cmdclient.Change {
	if c.CPUShares != nil {
		warnWithoutCPUWeights(cli, vm)
	}

	const isNew = false
	cli.WarnOfTies(vm, isNew)

	before := old.GetEffectiveSpec()
	after := vm.GetEffectiveSpec()
	changesMemory := c.Memory != nil || after.GetMemoryBytes() != before.GetMemoryBytes()
	changesCopyCount := c.Copies != nil || after.GetCopies() != before.GetCopies()

	conditions := upToDate(vm)
	if changesMemory {
		conditions = append(conditions, blixardv1.VMCondition_VM_CONDITION_RESIZED)
	}
	if changesCopyCount || vmspec.NixBuilt(after) { // another host must also get a new system
		conditions = untilCopied(cli, vm, conditions...)
	}

	change := cli.NewVMChange("update", vm, several, conditions...)
	if changesMemory {
		change.Finish = func() error { return checkResized(cli, vm.Name) }
	}
	return change
}

// checkResized returns an error if a running guest has not released the memory that its spec no longer has. Less memory
// than in the spec is not an error, because a guest grows beyond its size at boot only with its next start.
func checkResized(cli *cmdclient.Client, name string) error {
	vm, err := cli.GetVM(name)
	if err != nil {
		return err
	}
	if vm.GetStatus().GetMemoryBytes() <= vm.GetEffectiveSpec().GetMemoryBytes() {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the spec of " + name + " has the new memory size, but its running guest does not",
		Why:  output.OneLine(vm.Status.MemoryMessage),
		Next: "blixard vm restart " + name,
	}
}

// completeUpdate completes the draft of an existing VM. With --image or --pull, the VM follows its tag in the cluster.
func (c *updateCmd) completeUpdate(cli *cmdclient.Client, d *draft.VM) error {
	d.ResolveImage = c.Pull != nil || c.Image != ""
	return c.complete(cli, d, c.DryRun)
}

// evaluateFlakesOfFiles evaluates the flakes that the drafts of files name, with the imports of their VMs.
func evaluateFlakesOfFiles(cli *cmdclient.Client, drafts []*draft.VM, reused []string) error {
	for _, d := range drafts {
		d.ReuseOriginals = reused
		if d.Spec.GetFlake() == nil {
			continue
		}
		vm, err := cli.GetVM(d.Name)
		if err != nil {
			return err
		}
		d.Replace(vm)

		// With several VMs, the flag may be meant for another one than the importer.
		if len(drafts) > 1 {
			draft.WarnOfKeptImports(cli.Err, d.Name, draft.ReturnedPaths(vm, d.Spec.GetFlake(), reused), "update it alone")
			continue
		}
		if err := d.Reuse(reused); err != nil {
			return err
		}
	}
	return draft.EvaluateFlakes(cli, drafts...)
}

// prepare uploads the files of a draft. The draft of a file also gets its VM and its image.
func (c *updateCmd) prepare(cli *cmdclient.Client, d *draft.VM) error {
	d.DryRun = c.DryRun
	if err := draft.Prepare(cli, d); err != nil {
		return err
	}
	if err := d.Validate(); err != nil {
		return err
	}
	if len(c.File) == 0 {
		return nil
	}

	vm, err := cli.GetVM(d.Name)
	if err != nil {
		return err
	}
	d.Existing = vm
	d.Annotations = maps.Clone(vm.Annotations) // a file has none
	d.ForgetReplacedSources()
	return c.completeUpdate(cli, d)
}

// reportWritableLayer tells the user if a change of a VM has replaced its writable layer, or with
// validateOnly that the change would do so.
func reportWritableLayer(cli *cmdclient.Client, old, vm *blixardv1.VM, validateOnly bool) {
	for _, container := range vm.GetContainers() {
		reportWritableLayer(cli, findSelfOrContainer(old, container.Name), container, validateOnly)
	}

	before := old.GetEffectiveSpec().GetBoot().GetProgram()
	after := vm.GetEffectiveSpec().GetBoot().GetProgram()
	if before == nil || after == nil {
		return
	}
	if before.WritableLayer == after.WritableLayer {
		return
	}

	returnsToKept := slices.Contains(before.KeptWritableLayers, after.WritableLayer)
	switch {
	case returnsToKept && validateOnly:
		fmt.Fprintf(cli.Err, "%s would return to %s, with the writable layer of that image.\n", vm.Name, after.Image)
	case returnsToKept:
		fmt.Fprintf(cli.Err, "%s returns to %s, with the writable layer of that image. Volumes keep their present files.\n", vm.Name, after.Image)
	case validateOnly:
		fmt.Fprintf(cli.Err, "The writable layer of %s would be replaced: %s would start with an empty one.\n", vm.Name, after.Image)
	default:
		fmt.Fprintf(cli.Err, "The writable layer of %[1]s is replaced: %[2]s starts with an empty one. Volumes are kept.\n"+
			"'blixard vm rollback %[3]s' returns to the old image and its writable layer.\n", vm.Name, after.Image, vmNameOf(vm.Name))
	}
}

// warnAboutNewRm warns if a change has set delete_after_end, which does not wait for the next start.
func warnAboutNewRm(cli *cmdclient.Client, old, vm *blixardv1.VM) {
	if vm.GetSpec().GetDeleteAfterEnd() && !old.GetSpec().GetDeleteAfterEnd() {
		fmt.Fprintf(cli.Err, "Warning: --rm takes effect at once, so %[1]s is deleted at its next end or stop. "+
			"'blixard vm update %[1]s --rm=false' keeps the VM.\n", vm.Name)
	}
}

// warnAboutNewKill warns if a change has set on_lease_end to kill, because a host's failover waits for its longest lease.
func warnAboutNewKill(cli *cmdclient.Client, old, vm *blixardv1.VM) {
	const kill = blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	isNew := vm.GetSpec().GetOnLeaseEnd() == kill && old.GetSpec().GetOnLeaseEnd() != kill
	hasOwnLease := vm.GetSpec().GetLease() != nil
	if isNew && !hasOwnLease {
		fmt.Fprintf(cli.Err, "Warning: %s now has a lease of at least 15 s, which can delay the failover of all VMs on its host to 19 s.\n", vm.Name)
	}
}

// warnAboutUnusedImports warns if the flake of a draft has dropped the path of a disk that the VM has imported.
func warnAboutUnusedImports(cli *cmdclient.Client, d *draft.VM) {
	for _, unused := range vmspec.UnusedImports(d.Spec) {
		if importedDisk(d.Existing.GetSpec(), unused.Path) != nil {
			fmt.Fprintf(cli.Err, "Warning: %s no longer gets its disk %s, because the flake has dropped %s. The disk is kept, and returns with that path.\n",
				d.Name, output.OneLine(unused.Image), output.OneLine(unused.Path))
		}
	}
}

// reportFewerCopies tells the user if a change has lowered the number of copies, which does not wait for the next start.
func reportFewerCopies(cli *cmdclient.Client, old, vm *blixardv1.VM) {
	if vmview.LowersCopyCount(old, vm) {
		fmt.Fprintf(cli.Err, "The lower number of copies takes effect at once: the extra copies of %s are deleted without a restart.\n", vm.Name)
	}
}

// update replaces the spec, the labels and the annotations of a VM with those of a draft.
func update(cli *cmdclient.Client, requestID string, d *draft.VM, validateOnly, restart bool) (*blixardv1.VM, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}

	// The next report of the host would delete the VM, and the user could not undo that.
	addsRm := d.Spec.DeleteAfterEnd && !d.Existing.GetSpec().GetDeleteAfterEnd()
	hasRunAndEnded := d.Existing.GetStatus().GetStartCount() > 0 && docker.HasEnded(d.Existing)
	if addsRm && hasRunAndEnded {
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: "--rm would delete " + d.Name + ", which has already ended",
			Next: "start the VM first, or use 'blixard vm delete " + d.Name + "'",
		}
	}

	vm, err := cli.API.VM.UpdateVM(cli.Context(), &blixardv1.UpdateVMRequest{
		RequestId:    requestID,
		Name:         d.Name,
		Uid:          d.Existing.GetUid(),
		Revision:     d.Existing.GetRevision(),
		Spec:         d.Spec,
		Labels:       d.Labels,
		Annotations:  d.Annotations,
		UpdateMask:   []string{"spec", "labels", "annotations"},
		ValidateOnly: validateOnly,
		Restart:      restart,
		ResolveImage: d.ResolveImage,
		DetachPaths:  d.DetachPaths,

		ReuseOriginals: d.ReuseOriginals,
	})
	if err != nil {
		return nil, d.LocateRefusal(err)
	}

	reportUpdate(cli, d, vm, validateOnly)

	// The permission is not a new spec, so the host would try again only after its delay, and a wait would end with the old refusal.
	hasFailed := vmview.ShouldRun(vm) && vm.Status.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED
	if hasFailed && len(d.ReuseOriginals) > 0 && !validateOnly {
		return cli.API.VM.RestartVM(cli.Context(), &blixardv1.RestartVMRequest{Name: vm.Name, Uid: vm.Uid})
	}
	return vm, nil
}

// reportUpdate tells the user about the effects of an update that the flags don't show. vm is the answer to the request.
func reportUpdate(cli *cmdclient.Client, d *draft.VM, vm *blixardv1.VM, validateOnly bool) {
	if !validateOnly {
		warnAboutNewRm(cli, d.Existing, vm)
		warnAboutNewKill(cli, d.Existing, vm)
		reportFewerCopies(cli, d.Existing, vm)
	}
	reportWritableLayer(cli, d.Existing, vm, validateOnly)
	warnAboutUnusedImports(cli, d)

	if d.ResolveImage && docker.ImageID(vm) == docker.ImageID(d.Existing) {
		fmt.Fprintf(cli.Err, "The image of %s is unchanged: the cluster's %s is the one that it has.\n",
			d.Name, d.Spec.GetImage().GetReference())
	}

	removed := maps.Clone(d.Existing.GetLabels())
	for key := range d.Labels {
		delete(removed, key)
	}
	if len(removed) > 0 {
		fmt.Fprintf(cli.Err, "The update removes these labels of %s: %s\n", d.Name, output.Labels(removed))
	}

	if !validateOnly {
		reportNewInterfaces(cli, d.Existing, vm)
	}
}

// reportNewInterfaces tells the user if a guest continues to run with the interfaces of its old spec.
func reportNewInterfaces(cli *cmdclient.Client, old, vm *blixardv1.VM) {
	if !isRunning(old) || vm.GetStatus().GetRestartPending() {
		return
	}
	isSameNetwork := func(a, b *blixardv1.Interface) bool { return a.GetNetwork() == b.GetNetwork() }
	if slices.EqualFunc(old.GetEffectiveSpec().GetInterfaces(), vm.GetEffectiveSpec().GetInterfaces(), isSameNetwork) {
		return
	}

	fmt.Fprintf(cli.Err, "The names and published ports of %[1]s lead to its new interfaces now. "+
		"Its guest gets those with 'blixard vm restart %[1]s'.\n", vm.Name)
}

// upToDate returns the conditions to wait for after a change of a spec. The host must have built the
// spec. A VM that restarts for the change, or does not run yet, must also have started.
func upToDate(vm *blixardv1.VM) []blixardv1.VMCondition {
	switch {
	case !vmview.ShouldRun(vm):
		return nil
	case vm.GetStatus().GetRestartPending():
		return []blixardv1.VMCondition{blixardv1.VMCondition_VM_CONDITION_BOOTED}
	case isAboutToStart(vm):
		return []blixardv1.VMCondition{cmdclient.VMBuilt, cmdclient.VMStarted}
	}
	return []blixardv1.VMCondition{cmdclient.VMBuilt}
}

// isAboutToStart reports whether a VM that should run does not run now, and starts without a command.
func isAboutToStart(vm *blixardv1.VM) bool {
	switch vm.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_PENDING, blixardv1.VMPhase_VM_PHASE_BUILDING:
		return true
	case blixardv1.VMPhase_VM_PHASE_FAILED:
		restarts := vm.GetEffectiveSpec().GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		return restarts || vocab.ReasonOf(vm.GetStatus()) == vocab.BuildFailed
	}
	return false
}

// detachVolumes removes the volumes of --detach-volume from a spec.
func (c *updateCmd) detachVolumes(d *draft.VM) error {
	for _, name := range c.DetachVolume {
		if err := detachVolume(d, name); err != nil {
			return err
		}
	}
	return nil
}

// detachVolume removes a volume from each container of a VM.
func detachVolume(d *draft.VM, name string) error {
	isFound := false
	hasName := func(mount *blixardv1.VolumeMount) bool { return mount.Volume == name }
	vmspec.EditContainers(d.Spec, func(container bootspec.Container) {
		isFound = isFound || slices.ContainsFunc(container.Spec.Volumes, hasName)
		container.Spec.Volumes = slices.DeleteFunc(container.Spec.Volumes, hasName)
	})
	if isFound {
		return nil
	}

	// An unnamed volume is only in the effective spec, so it is detached by its path.
	for _, container := range bootspec.Containers(d.Existing.GetEffectiveSpec()) {
		path := findMount(container.Spec.GetVolumes(), name).GetMountPoint()
		if path == "" || !vmspec.NamesImages(d.Spec) {
			continue
		}

		isFound = true
		if image := vmspec.ContainerSpec(d.Spec, container.Name).GetImage(); image != nil {
			image.Volumes = slices.DeleteFunc(image.Volumes, func(other string) bool { return other == path })
		}
		if container.Name != "" {
			path = container.Name + ":" + path
		}
		d.DetachPaths = append(d.DetachPaths, path)
	}

	if !isFound {
		return failure.Usagef("--detach-volume %s: the VM has no such volume", name)
	}
	return nil
}

func isRunning(vm *blixardv1.VM) bool {
	return vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING
}
