package restore

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/bootspec"
)

// plannedVM is a VM that gets the spec and the own disks of a backup.
type plannedVM struct {
	backup *logv1.BackupSummary
	saved  *logv1.BackupManifest
	// present is the VM that is restored in place, or nil.
	present *logv1.VM

	// op lacks its disks.
	op    *logv1.RestoredVM
	disks []*plannedVolume
	// system is nil unless the repository has the Nix system of the backup.
	system *logv1.SavedSystem
	// hostKey is nil if the VM keeps its SSH host key, or has none.
	hostKey *hostkey.Key
	// shareHost still has the directories that the VM used at its backup; empty: no such host.
	shareHost string
	host      string
	starts    bool
	// lostShares are the paths of the writable live shares of the backup that the VM does not get. Such a VM is not started.
	lostShares []string
}

// specs returns the effective and the written spec of the restored VM. Most changes apply to both.
func (vm *plannedVM) specs() []*blixardv1.VMSpec {
	return []*blixardv1.VMSpec{vm.op.Generation.Spec, vm.op.Generation.WrittenSpec}
}

// editContainers calls edit for each container in both specs of the restored VM, with the view of that container in the backup.
func (vm *plannedVM) editContainers(edit func(container bootspec.Container, original *logv1.VM)) {
	for _, spec := range vm.specs() {
		vmspec.EditContainers(spec, func(container bootspec.Container) { edit(container, record.Container(vm.saved.Vm, container.Name)) })
	}
}

// addVM plans a VM, with the volumes that its backup has.
func (p *plan) addVM(name string) error {
	backup := p.backupOfResource(kindVM, name)
	if backup == nil {
		return p.lacksBackup("VM", name)
	}
	vm, err := p.readVM(backup)
	if err != nil {
		return err
	}
	p.vms = append(p.vms, vm)

	if p.isInPlace() {
		err = p.adaptInPlace(vm)
	} else {
		err = p.adaptDuplicate(vm)
	}
	if err != nil {
		return err
	}

	copyCount := p.copyCountOfVM(vm)
	if wanted := vm.op.Generation.Spec.Copies; p.isInPlace() && copyCount < wanted {
		vm.op.Tags.Annotations = rollout.DeferCopies(vm.op.Tags.Annotations, wanted)
	}
	for _, spec := range vm.specs() {
		spec.Copies = min(spec.Copies, copyCount)
	}
	if err := p.chooseSystem(vm); err != nil {
		return err
	}
	p.adaptBuild(vm)
	p.chooseHostKey(vm)
	p.noteForeignAccess(vm)
	p.addNeedsOf(vm)
	return p.addDataOf(vm)
}

// readVM returns a VM as its backup has it, under its next name.
func (p *plan) readVM(backup *logv1.BackupSummary) (*plannedVM, error) {
	manifest, err := p.manifestOf(backup)
	if err != nil {
		return nil, err
	}
	saved := manifest.Vm
	if saved.GetName() != backup.Name || saved.GetSpec() == nil {
		return nil, errIncomplete(backup)
	}

	// A restore can use an image that only the cluster has, but such a backup must not pass its check.
	for _, image := range record.InputArtifacts(saved.Spec, saved.Pins) {
		if p.req.Isolated && !slices.Contains(backup.Images, image.Digest) {
			return nil, apierr.FailedPrecondition(fmt.Sprintf("the backup of %s lacks the image %.12s", saved.Name, image.Digest),
				"make a new one: 'blixard backup create "+saved.Name+"'")
		}
	}

	generation := &logv1.Generation{Spec: saved.Spec, WrittenSpec: record.WrittenSpec(saved), Pins: saved.Pins, Runner: saved.Runner}
	isTooLarge := vmspec.CheckPodSize(generation.Spec) != nil || vmspec.CheckPodSize(generation.WrittenSpec) != nil
	if isTooLarge || !vmspec.HaveSameContainers(generation.Spec, generation.WrittenSpec) {
		return nil, errIncomplete(backup)
	}

	op := &logv1.RestoredVM{
		Name:              p.nameFor(saved.Name),
		Generation:        proto.CloneOf(generation),
		Project:           saved.Project,
		Tags:              p.tagsFor(saved.Tags),
		DesiredContainers: saved.DesiredContainers,
		ReuseOriginals:    p.req.ReuseOriginals,
	}
	return &plannedVM{backup: backup, saved: manifest, op: op}, nil
}

// keepPresentCopies raises the number of copies in a backup to that of the present VM, if the saved spec can have copies.
// Older data are no reason for less protection.
func (vm *plannedVM) keepPresentCopies() {
	raised := logv1.Shallow(vm.op.Generation.Spec)
	if raised.Copies == 0 || raised.Copies >= vm.present.Spec.Copies { // without a number, a spec inherits the VM's
		return
	}

	raised.Copies = vm.present.Spec.Copies
	if vmspec.ValidateVM(vm.op.Name, raised) != nil {
		return
	}
	for _, spec := range vm.specs() {
		spec.Copies = raised.Copies
	}
}

// adaptInPlace prepares a VM that keeps its name.
func (p *plan) adaptInPlace(vm *plannedVM) error {
	vm.present = p.presentVM(vm.op.Name)
	vm.starts = resumes(vm.saved.Vm)
	if vm.present != nil {
		if err := checkSameProject("VM "+vm.op.Name, vm.present, vm.saved.Vm); err != nil {
			return err
		}
		vm.op.Uid = vm.present.Uid
		vm.starts = shouldRun(vm.present)
		for _, spec := range vm.specs() {
			spec.Backup = vm.present.Spec.Backup // as in a rollback
			spec.BackupSystem = vm.present.Spec.BackupSystem
			spec.BackupExclude = vm.present.Spec.BackupExclude
		}
		vm.keepPresentCopies()
	}
	vm.op.Tags.Annotations = rollout.AfterRestore(vm.op.Tags.Annotations, vm.present.GetTags().GetAnnotations())

	// With such a share, the author of a backup would get any file of a user.
	isNewShareOfUser := func(container string, share *blixardv1.Share) bool {
		isSame := func(other *blixardv1.Share) bool {
			other = logv1.Shallow(other)
			other.Tag = share.Tag // a pod chooses its own tags
			return logv1.Equal(share, other)
		}
		return share.User != "" && !slices.ContainsFunc(vmspec.ContainerSpec(vm.present.GetSpec(), container).GetShares(), isSame)
	}
	if err := p.findLostShares(vm, isNewShareOfUser); err != nil {
		return err
	}
	p.dropShares(vm, isNewShareOfUser)

	p.planShares(vm)

	generation := vm.op.Generation
	switch {
	case vm.present == nil || logv1.Equal(vm.present.Spec, generation.Spec):
	case !vmspec.MayShareHistory(vm.present.Spec, generation.Spec):
		p.note("%s also gets the spec of its backup. Only a deploy or an update brings the present one back.", vm.op.Name)
	default:
		p.note("%s also gets the spec of its backup. 'blixard vm history %[1]s' keeps the present one.", vm.op.Name)
	}
	return nil
}

// planShares chooses a host that has the paths which a VM used at its backup, if one is known.
func (p *plan) planShares(vm *plannedVM) {
	generation := vm.op.Generation
	paths := vmspec.DataPaths(generation.Spec, generation.Runner)
	if len(paths) == 0 {
		return
	}
	vm.op.ExistingPaths = paths

	// addSharesOf reports the paths that backups should have.
	covered := p.backupPathsOf(vm)
	isCovered := func(path string) bool { return covered.Saves(path) || slices.Contains(covered.Images, path) }
	if others := slices.DeleteFunc(slices.Clone(paths), isCovered); len(others) > 0 {
		p.note("%s uses %s on its host, which backups leave out.", vm.op.Name, strings.Join(others, ", "))
	}

	host := p.hostWithPaths(vm, paths)
	if host == nil {
		p.note("No host is known to have %s, so %s starts only after you have restored it there, or created it.", strings.Join(paths, ", "), vm.op.Name)
		return
	}
	vm.shareHost = host.Name
	vm.op.ShareNodeId = host.Id
}

// hostWithPaths returns a host that has the paths of a VM according to the cluster or to the user, or nil.
func (p *plan) hostWithPaths(vm *plannedVM, paths []string) *logv1.Node {
	isHost := func(node *logv1.Node) bool { return node.GetHost() != nil && !node.Lost }
	if host := p.state.Node(vm.present.GetPlacement().GetNodeId()); isHost(host) {
		return host
	}

	var former *logv1.Node
	if host := p.state.Node(vm.saved.Vm.ShareNodeId); p.isFromThisCluster(vm) && host.GetHost() != nil {
		former = host
	}
	if former != nil && record.IsTiedByShare(vm.saved.Vm) {
		return former
	}
	if host := p.state.NodeByName(p.req.Node); isHost(host) {
		return host
	}
	if host := p.state.HostWithSharedPaths(vm.op.Generation.Spec, paths); host != nil {
		return host
	}
	if isHost(former) {
		return former
	}
	return nil
}

// copyCountOfVM returns the number of copies for a restored VM, which needs hosts with its labels and its shared paths.
func (p *plan) copyCountOfVM(vm *plannedVM) uint32 {
	spec := vm.op.Generation.Spec
	count := p.copyCountFor(spec.Copies)
	possible := p.state.PossibleCopies(spec, p.state.Node(vm.op.ShareNodeId))
	if count <= possible {
		return count
	}

	p.note("%s had %d copies and gets %d, because too few hosts have its labels and its shared paths. "+
		"When more have, deploy the project again, or use --copies of 'blixard vm update'.", vm.op.Name, spec.Copies, possible)
	return possible
}

// dropShares removes some shares from the containers of a VM, with a note for each.
func (p *plan) dropShares(vm *plannedVM, isDropped func(container string, share *blixardv1.Share) bool) {
	vm.editContainers(func(container bootspec.Container, _ *logv1.VM) {
		var kept []*blixardv1.Share
		for _, share := range container.Spec.Shares {
			if isDropped(container.Name, share) {
				p.note("%s does not get the share of %s.", bootspec.JoinName(vm.op.Name, container.Name), share.Source)
			} else {
				kept = append(kept, share)
			}
		}
		container.Spec.Shares = kept
	})
}

func (p *plan) isFromThisCluster(vm *plannedVM) bool {
	return vm.backup.ClusterId == p.state.Meta().GetClusterId()
}

// keepsIdentity reports whether the restored VM has the uid of its backup.
func (p *plan) keepsIdentity(vm *plannedVM) bool {
	return p.isFromThisCluster(vm) && vm.present != nil && vm.present.Uid == vm.saved.Vm.Uid
}

// adaptBuild lets a VM that Nix builds run the system that has written its disks.
func (p *plan) adaptBuild(vm *plannedVM) {
	// The host of that name has not received the derivation.
	for _, spec := range vm.specs() {
		if flake := spec.GetFlake(); flake != nil && !p.isFromThisCluster(vm) {
			flake.SourceNode = ""
		}
	}

	generation := vm.op.Generation
	runner := generation.Runner
	if runner == nil {
		return
	}
	if generation.Spec.GetNixos() == nil || p.keepsIdentity(vm) {
		return
	}

	why := p.whyBuiltAgain(vm)
	if why == "" {
		if !p.req.Isolated {
			p.note("%s is a new VM with the system of its backup. Its next build gives it a machine id and MAC addresses of its own.", vm.op.Name)
		}
		return
	}

	generation.Runner = nil
	p.note("The NixOS system of %s is built again, from the inputs of the backup, because %s.", vm.op.Name, why)
	if runner.Locked == "" {
		return
	}
	if generation.Pins == nil {
		generation.Pins = &logv1.Pins{}
	}
	generation.Pins.Lock = p.needLockFile(runner.Locked)
}

// whyBuiltAgain returns why a NixOS spec with another uid can't start the system of its backup, or "". That system has the
// shares of its spec, and a machine id, taps and MAC addresses that follow from the old uid.
func (p *plan) whyBuiltAgain(vm *plannedVM) string {
	spec := vm.op.Generation.Spec
	hasTap := slices.ContainsFunc(spec.Interfaces, func(nic *blixardv1.Interface) bool { return nic.GetTap() != nil })

	switch {
	case vm.system == nil:
		return "the backup has no system"
	case !vmspec.SameBuild(vm.saved.Vm.Spec, spec):
		return "it does not get all shares and interfaces of the backup"
	case hasTap && !p.isInPlace(): // in place, the VM with the old uid is gone
		return "its taps would collide with those of the original"
	}
	return ""
}

// chooseHostKey gives a VM the SSH host key of its backup, for which the secrets in its system may be encrypted.
func (p *plan) chooseHostKey(vm *plannedVM) {
	if len(vm.saved.HostKey) != len(hostkey.Key{}) {
		return
	}

	saved := hostkey.Key(vm.saved.HostKey)
	present := p.state.HostKey(vm.op.Name)
	switch {
	case present == nil:
		vm.hostKey = &saved
	case present.PublicKey == saved.Public():
	case p.keepsIdentity(vm): // the old key may have been stolen
		p.note("%s keeps its SSH host key, which was replaced after the backup.", vm.op.Name)
	default:
		p.note("%s gets the SSH host key of its backup in place of the present one.", vm.op.Name)
		vm.hostKey = &saved
	}
}

// noteForeignAccess warns of a VM that no admin of this cluster has allowed to reach a host.
func (p *plan) noteForeignAccess(vm *plannedVM) {
	if !p.isFromThisCluster(vm) && vmspec.HasHostAccess(vm.op.Generation.Spec) {
		p.note("%s is from another cluster, and runs programs on its host or uses files or devices there.", vm.op.Name)
	}
}

// addDataOf plans the own disks and the named volumes that the backup of a VM has.
func (p *plan) addDataOf(vm *plannedVM) error {
	for _, saved := range vm.saved.Volumes {
		data := candidates{vm.backup}.contentOf(saved.Uid)
		isOwnDisk := saved.Owner != ""

		switch {
		case isOwnDisk && data.saved != nil:
			vm.disks = append(vm.disks, &plannedVolume{content: data, record: saved, op: &logv1.RestoredVolume{Name: saved.Disk}})
		case isOwnDisk && saved.IsCreated():
			return apierr.FailedPrecondition("the backup of "+vm.backup.Name+" lacks its disk "+saved.Disk, "choose another backup with --at")
		case isOwnDisk:
			p.note("The disk %s of %s had no data at the backup, and is not restored.", saved.Disk, vm.op.Name)
		case data.saved != nil:
			if err := p.addVolume(saved, data); err != nil {
				return err
			}
		}
	}
	return nil
}
