package vm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

// For the VM of a flake, 'vm unshare' sends one update, and the host does the rest: it builds the new system while the
// VM runs, stops the VM, copies the data, and starts it. So the command may end at any time, and a repetition waits again.

func (c *unshareCmd) unshareFlake(cli *cmdclient.Client, vm *blixardv1.VM) error {
	if err := c.refreshNestedShares(cli, vm); err != nil {
		return err
	}
	named := cmdclient.CleanPaths(c.Paths)
	importing := vm.Status.GetImporting()
	if len(named) == 0 {
		named = importing
	}

	isImported := func(path string) bool { return importedDisk(vm.Spec, path) != nil }
	added := slices.DeleteFunc(slices.Clone(named), isImported)
	switch {
	case len(named) == 0:
		paths, err := importablePaths(cli, vm)
		if err != nil {
			return err
		}
		return c.importPaths(cli, vm, paths)
	case len(added) > 0:
		return c.importPaths(cli, vm, added)
	case c.Size != nil:
		return c.growImports(cli, vm, named)
	case len(importing) > 0 && !c.DryRun:
		return resumeImport(cli, vm)
	}

	for _, path := range named {
		fmt.Fprintf(cli.Err, "%s is already the disk %s of %s.\n", path, importedDisk(vm.Spec, path).Image, vm.Name)
	}
	return cli.Print(vm, vmview.Table(vm))
}

// refreshNestedShares replaces the mounts in vm by those of a new evaluation, if release 0.1.0 may have classified them. That
// release has marked each outer share as one that can't be imported.
func (c *unshareCmd) refreshNestedShares(cli *cmdclient.Client, vm *blixardv1.VM) error {
	config := vm.Spec.GetFlake().Config
	mayBeOutdated := func(mount *blixardv1.MicrovmMount) bool {
		return mount.Obstacle == blixardv1.ImportObstacle_IMPORT_OBSTACLE_NESTED && config.OuterShare(mount.Source) == nil
	}
	if !slices.ContainsFunc(config.GetMounts(), mayBeOutdated) {
		return nil
	}

	d, err := c.draftWithImports(cli, vm, nil)
	if err != nil {
		return err
	}
	config.Mounts = d.Spec.GetFlake().GetConfig().GetMounts()
	return nil
}

// importedDisk returns the volume that has replaced a path, or nil.
func importedDisk(spec *blixardv1.VMSpec, path string) *blixardv1.MicrovmVolume {
	return spec.GetFlake().GetConfig().VolumeFrom(path)
}

// importablePaths returns the shares and images that a disk can replace, and names the others. Without any, it returns an error.
func importablePaths(cli *cmdclient.Client, vm *blixardv1.VM) (paths []string, _ error) {
	config := vm.Spec.GetFlake().Config
	var reasons []string
	for _, mount := range config.GetMounts() {
		if bootspec.IsImportedByDefault(mount) {
			paths = append(paths, mount.Source)
			continue
		}
		if outer := config.OuterShare(mount.Source); outer != nil && bootspec.IsImportedByDefault(outer) {
			continue
		}
		why := cmp.Or(nixflake.WhyNotImportable(mount), "a share below /run is imported only if you name it")
		reasons = append(reasons, output.OneLine(mount.Source+" stays as it is, because "+why))
	}

	if config == nil {
		reasons = append(reasons, "its flake names a package that is a runner, instead of a NixOS configuration")
	}
	for _, volume := range bootspec.Imports(vm.Spec) {
		if len(paths) == 0 {
			reasons = append(reasons, output.OneLine(volume.Origin.Source+" is already the disk "+volume.Image))
		}
	}
	if len(paths) == 0 {
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: "the VM " + vm.Name + " has no share or image that can become a disk",
			Why:  strings.Join(reasons, "; "),
		}
	}

	for _, reason := range reasons {
		fmt.Fprintf(cli.Err, "%s: %s.\n", vm.Name, reason)
	}
	return paths, nil
}

func (c *unshareCmd) importPaths(cli *cmdclient.Client, vm *blixardv1.VM, paths []string) error {
	if err := checkHasNoReplicas(cli, vm); err != nil {
		return err
	}
	imports, err := c.planImports(cli, vm, paths)
	if err != nil {
		return err
	}
	d, err := c.draftWithImports(cli, vm, imports)
	if err != nil {
		return err
	}

	const (
		validateOnly = true
		restart      = true
	)
	valid, err := update(cli, "", d, validateOnly, restart)
	if err != nil {
		return err
	}
	draft.DescribeImports(cli.Err, vm.Name, imports)
	if c.DryRun {
		return showValid(cli, valid, "changed")
	}
	if err := cli.Confirm("Copy these paths into disks? " + vm.Name + " is stopped meanwhile."); err != nil {
		return err
	}

	if err := draft.Prepare(cli, d); err != nil {
		return err
	}
	updated, err := updateUnlessChanged(cli, d, vmview.ShouldRun(vm))
	if err != nil {
		return err
	}

	err = awaitImport(cli, updated)
	if err == nil || len(vm.Status.GetImporting()) > 0 {
		return err
	}
	if isUndone := undoFailedImport(cli, updated, vm.Generation, imports); !isUndone {
		return err
	}

	f := failure.AsFailure(err)
	f.Next = cmp.Or(cmdclient.AdviceAfterRollback(f), "remove the cause, and repeat the command")
	return f
}

// checkHasNoReplicas refuses a VM whose service has others, because a deploy gives them all one system.
func checkHasNoReplicas(cli *cmdclient.Client, vm *blixardv1.VM) error {
	service := rollout.RecordOf(vm.Annotations).Service
	if service == "" {
		return nil
	}
	const stale = false
	all, err := cli.ListProject(vm.Project, stale)
	if err != nil {
		return err
	}

	for _, other := range all.Vms {
		isReplica := other.Project == vm.Project && rollout.RecordOf(other.Annotations).Service == service
		if isReplica && other.Uid != vm.Uid {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: "cannot import paths for " + vm.Name + " alone",
				Why:  "the VM " + other.Name + " is a replica of the same service, and its disks would be empty",
				Next: "set the replicas of " + service + " to 1 in the flake, and deploy it",
			}
		}
	}
	return nil
}

// planImports has the host check some paths, while the VM still runs.
func (c *unshareCmd) planImports(cli *cmdclient.Client, vm *blixardv1.VM, paths []string) ([]draft.Import, error) {
	importer := draft.Importer{Name: vm.Name, Flake: vm.Spec.GetFlake()}
	draft.SetIfGiven(&importer.SizeBytes, (*uint64)(c.Size))
	for _, disk := range vm.Status.GetDisks() {
		importer.TakenNames = append(importer.TakenNames, disk.Name)
	}
	imports, err := importer.Plan(cli, paths)
	if err != nil {
		return nil, err
	}

	for _, imported := range imports {
		if inUse := imported.Survey.InUse; inUse != "" {
			return nil, &failure.Failure{
				Code: failure.ExitConflict,
				What: output.OneLine(fmt.Sprintf("cannot import %s for %s", imported.Path, vm.Name)),
				Why:  output.OneLine(inUse + " on " + imported.Survey.Node),
				Next: "end that use, and repeat the command; nothing was changed",
			}
		}
	}
	return imports, nil
}

// draftWithImports returns the VM with the system for more imports. That system must differ in nothing else.
func (c *unshareCmd) draftWithImports(cli *cmdclient.Client, vm *blixardv1.VM, imports []draft.Import) (*draft.VM, error) {
	old := vm.Spec.GetFlake()
	ref := cmp.Or(c.Flake, old.Ref)
	if ref == "" {
		return nil, failure.Usagef("the spec of %s does not name its flake: add --flake REF", vm.Name)
	}

	d := draft.Of(vm)
	d.KeepsOptions = true
	d.FlakeOptions.NixFlags = c.NixFlags
	if err := d.SetFlake("--flake", ref); err != nil {
		return nil, err
	}
	d.Spec.GetFlake().Attribute = cmp.Or(d.Spec.GetFlake().Attribute, old.Attribute)
	if err := draft.EvaluateFlakes(cli, d); err != nil {
		return nil, err
	}

	if d.Spec.GetFlake().StorePath != old.StorePath {
		apply := "run 'blixard vm update " + vm.Name + " --flake " + advice.Word(ref) + " --now' first"
		if rollout.RecordOf(vm.Annotations).Service != "" {
			apply = "deploy first"
		}
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: output.OneLine(fmt.Sprintf("the flake %s would also change the system of %s", ref, vm.Name)),
			Why:  "after the import, no rollback could undo that change alone",
			Next: output.OneLine(apply + ", or name the flake of the present system with --flake and --override-input; nothing was changed"),
		}
	}

	d.Spec.GetFlake().Imports = draft.WithImports(old.Imports, imports)
	return d, draft.EvaluateFlakes(cli, d)
}

// updateUnlessChanged sends a draft. The cluster refuses it if a user has changed the VM since it was read.
func updateUnlessChanged(cli *cmdclient.Client, d *draft.VM, restart bool) (vm *blixardv1.VM, err error) {
	err = cli.RunChange(func(id string) (err error) {
		vm, err = update(cli, id, d, realChange, restart)
		return err
	})
	return vm, err
}

// resumeImport lets the host of a VM try its import again at once, if that has not begun or has failed, and waits for it.
func resumeImport(cli *cmdclient.Client, vm *blixardv1.VM) (err error) {
	awaitsRequest := isRunning(vm) && !vm.Status.RestartPending
	if vmview.ShouldRun(vm) && (awaitsRequest || hasImportFailed(vm)) {
		vm, err = cli.API.VM.RestartVM(cli.Context(), &blixardv1.RestartVMRequest{Name: vm.Name, Uid: vm.Uid})
		if err != nil {
			return err
		}
	}
	return awaitImport(cli, vm)
}

func hasImportFailed(vm *blixardv1.VM) bool {
	status := vm.GetStatus()
	hasFailed := status.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED || status.GetBuild().GetMessage() != ""
	return hasFailed && len(status.GetImporting()) > 0
}

// awaitImport waits until a VM has booted with its new disks, and prints it.
func awaitImport(cli *cmdclient.Client, vm *blixardv1.VM) (err error) {
	switch {
	case !vmview.ShouldRun(vm):
		fmt.Fprintf(cli.Err, "%s is stopped, so its host copies the data at its next start: 'blixard vm start %[1]s'.\n", vm.Name)
	case cli.Flags.Wait:
		vm, err = cli.AwaitVM("unshare", vm, blixardv1.VMCondition_VM_CONDITION_BOOTED)
		if err != nil {
			return err
		}
	}
	return cli.Print(vm, vmview.Table(vm))
}

// undoFailedImport returns a VM to a generation with its shares, if the host has failed to build or to copy. The cluster
// refuses that once the copy is complete. The result reports whether the VM has that generation again.
func undoFailedImport(cli *cmdclient.Client, updated *blixardv1.VM, generation uint32, imports []draft.Import) bool {
	now, err := cli.GetVM(updated.Name)
	if err == nil && len(now.Status.GetImporting()) == 0 {
		if now.Generation == updated.Generation { // otherwise another user has changed the VM
			adviseReturn(cli, now.Name, imports)
		}
		return false
	}
	if err != nil || !hasImportFailed(now) {
		fmt.Fprintf(cli.Err, "The host continues. 'blixard vm unshare %s' waits for an unfinished import, and 'blixard vm rollback %[1]s' ends it.\n", updated.Name)
		return false
	}

	back, err := cli.API.VM.RollbackVM(cli.Context(), &blixardv1.RollbackVMRequest{
		Name:       updated.Name,
		Uid:        updated.Uid,
		Revision:   updated.Revision,
		Generation: generation,
		Restart:    !isRunning(now),
	})
	isRolledBack := err == nil
	if isRolledBack {
		_, err = cli.AwaitVM("rollback", back, cmdclient.VMStarted)
	}
	if err != nil {
		fmt.Fprintf(cli.Err, "%s has not returned to its shares: %s\n", updated.Name, failure.AsFailure(err).What)
	} else {
		fmt.Fprintf(cli.Err, "The import has failed, so %s runs with its shares as before.\n", updated.Name)
	}
	return isRolledBack
}

// adviseReturn prints how a VM gets its shares back after a complete import.
func adviseReturn(cli *cmdclient.Client, name string, imports []draft.Import) {
	command := advice.Blixard("vm", "rollback", name, "--now")
	for _, imported := range imports {
		command = command.With("--reuse-original", imported.Path)
		for _, inner := range imported.Inner {
			command = command.With("--reuse-original", inner.Source)
		}
	}
	fmt.Fprintf(cli.Err, "The copy is complete, and %s has its new disks. %s returns to the shares, without the writes since the copy.\n",
		name, command.Quoted())
}

// growImports gives the disks of some imported paths the size of --size. That is no part of the Nix system.
func (c *unshareCmd) growImports(cli *cmdclient.Client, vm *blixardv1.VM, paths []string) error {
	size := (uint64(*c.Size) + blixardv1.MiB - 1) / blixardv1.MiB * blixardv1.MiB
	d := draft.Of(vm)
	flake := d.Spec.GetFlake()
	for _, imported := range flake.Imports {
		isInDisk := func(path string) bool { return importedDisk(d.Spec, path).GetImage() == imported.Image }
		if !slices.ContainsFunc(paths, isInDisk) {
			continue
		}

		volume := importedDisk(d.Spec, imported.Path)
		if size < volume.SizeBytes {
			return failure.Usagef("--size is %s, and the disk %s has %s: a disk can only grow", output.Size(size), volume.Image, output.Size(volume.SizeBytes))
		}
		flake.Config.DiskBytes += size - volume.SizeBytes
		volume.SizeBytes = size
		imported.SizeBytes = size
	}

	isImporting := len(vm.Status.GetImporting()) > 0
	if c.DryRun {
		valid, err := update(cli, "", d, c.DryRun, isImporting)
		if err != nil {
			return err
		}
		return showValid(cli, valid, "changed")
	}

	updated, err := updateUnlessChanged(cli, d, isImporting)
	if err != nil {
		return err
	}
	if isImporting {
		return awaitImport(cli, updated)
	}
	fmt.Fprintf(cli.Err, "The new size takes effect at the next start: 'blixard vm restart %s'.\n", vm.Name)
	return cli.Print(updated, vmview.Table(updated))
}
