package cluster

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Ties returns all that keeps a VM from starting on another host with its data, until a user changes the VM or the hosts.
// It is the one source for 'vm explain', rehearsals and the plan of a deploy. The VM need not be stored.
func (s *State) Ties(vm *logv1.VM) []*blixardv1.HostTie {
	ties := s.findTies(vm)
	for _, tie := range ties {
		tie.Vm = vm.Name
		tie.Advice = text.Sentence(s.adviseOnTie(vm, tie, ties))
	}
	return ties
}

// findTies is Ties without the advice.
func (s *State) findTies(vm *logv1.VM) []*blixardv1.HostTie {
	const ownAndOther = 2
	spec := vm.Spec
	own := s.Node(cmp.Or(vm.Placement.GetNodeId(), vm.ShareNodeId))
	isShared := func(path string) bool {
		paths := []string{path}
		if own.GetHost().GetFacts() == nil { // any host that declares the path will do
			return !record.IsTiedByShare(vm) && s.hosts.CountWith(nil, paths, 1) > 0
		}
		return placement.UnsharedPath(own, paths) == "" && s.hosts.CountWith(nil, paths, ownAndOther) == ownAndOther
	}
	ties := vmspec.Ties(spec, vm.Runner.GetHostShares(), isShared)

	for _, mount := range spec.GetVolumes() {
		if mount.GetReadOnly() {
			ties = append(ties, vmspec.NewTie(vmspec.TieReadOnlyVolume, mount.Volume))
		}
	}
	if len(spec.GetRequire()) > 0 && s.hosts.CountWith(spec.Require, nil, ownAndOther) < ownAndOther {
		ties = append(ties, vmspec.NewTie(vmspec.TieLabels, describeLabels(spec.Require)))
	}

	// An import gives a VM a disk, which has one copy at first.
	getsDisk := slices.ContainsFunc(ties, (*blixardv1.HostTie).GetImportable)
	switch {
	case !vmspec.NeedsCopies(spec):
	case s.hasSingleCopy(vm) || (getsDisk && spec.Copies <= 1):
		ties = append(ties, vmspec.NewTie(vmspec.TieOneCopy, ""))
	case spec.GetFlake() != nil && len(vmspec.OwnDisks(spec)) == 0 && spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED:
		ties = append(ties, vmspec.NewTie(vmspec.TieNoPolicy, ""))
	}
	return ties
}

// hasSingleCopy reports whether a VM writes a disk that could have more copies, and should have only one.
func (s *State) hasSingleCopy(vm *logv1.VM) bool {
	if vm.Uid == "" { // the VM has no volumes yet
		return slices.ContainsFunc(vmspec.OwnDisks(vm.Spec), func(disk vmspec.OwnDisk) bool { return !disk.IsDirectory() })
	}
	return slices.ContainsFunc(s.writtenVolumes(vm), func(volume *logv1.ClusterVolume) bool {
		return copies.Wanted(volume) == 1 && volume.Spec.Format != logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
	})
}

func describeLabels(labels map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, key+"="+labels[key])
	}
	return strings.Join(pairs, " ")
}

// adviseOnTie returns what ends one of the ties of a VM, as a marker.
func (s *State) adviseOnTie(vm *logv1.VM, tie *blixardv1.HostTie, ties []*blixardv1.HostTie) string {
	// A VM that has copies has had its paths declared.
	kind := vmspec.KindOfTie(tie)
	staysShare := vm.Spec.Copies > 1 || bootspec.IsRuntimePath(tie.Subject)
	if kind == vmspec.TieReadOnlyPath || (kind == vmspec.TieShare && staysShare) {
		return text.DeclareSharedPath.With(tie.Subject)
	}
	if tie.Importable {
		return s.adviseUnshare(vm, tie, ties)
	}

	switch kind {
	case vmspec.TieShare:
		return text.ReplaceOrDeclarePath.With(tie.Subject)
	case vmspec.TieHostImage:
		return text.UsePlainVolume.With()
	case vmspec.TieInterface:
		return text.RequireNetworkLabel.With()
	case vmspec.TieDevice:
		return text.RemoveDevice.With()
	case vmspec.TieDirectory:
		return adviseOnDirectory(vm)
	case vmspec.TieReadOnlyVolume:
		return text.AttachWritable.With()
	case vmspec.TieLabels:
		return text.LabelAnotherHost.With(tie.Subject)
	case vmspec.TieNoPolicy:
		return text.AllowReplace.With(vm.Name)
	}

	if image := vmspec.DiskReplacedByPreStart(vm.Spec); image != "" {
		return text.DeclareScratchFirst.With(image)
	}
	switch {
	case s.hostCount < 2:
		return text.AddHostForCopies.With()
	case len(ties) > 1:
		return text.AddCopiesLast.With()
	}
	return text.AddCopies.With(vm.Name)
}

// adviseUnshare returns how the importable path of a tie becomes a disk.
func (s *State) adviseUnshare(vm *logv1.VM, tie *blixardv1.HostTie, ties []*blixardv1.HostTie) string {
	if vmspec.KindOfTie(tie) == vmspec.TieLiveShare {
		return text.UnshareLive.With(vm.Name)
	}
	if len(s.otherReplicas(vm)) > 0 {
		return text.UsePlainVolume.With()
	}

	// Without a path, the command would also import those that are on a shared file system.
	isLeftOut := func(mount *blixardv1.MicrovmMount) bool {
		isTie := slices.ContainsFunc(ties, func(other *blixardv1.HostTie) bool { return other.Subject == mount.GetSource() })
		return bootspec.IsImportedByDefault(mount) && !isTie
	}
	arguments := vm.Name
	if slices.ContainsFunc(vm.Spec.GetFlake().GetConfig().GetMounts(), isLeftOut) {
		arguments = text.Words.With(vm.Name, tie.Subject)
	}

	if record.AllowsNewDisks(vm) {
		return text.UnshareWithoutReplace.With(arguments)
	}
	return text.Unshare.With(arguments)
}

func adviseOnDirectory(vm *logv1.VM) string {
	switch {
	case vm.Spec.GetProcess() != nil:
		return text.CreateWithReplace.With()
	case vm.Spec.GetFlake().GetConfig() == nil:
		return text.UseConfiguration.With()
	}
	return text.UsePlainVolume.With()
}

// adviseOnPath returns what ends the tie of a VM to a path, as a marker.
func (s *State) adviseOnPath(vm *logv1.VM, path string) string {
	ties := s.findTies(vm)
	for _, tie := range ties {
		if tie.Subject == path {
			return s.adviseOnTie(vm, tie, ties)
		}
	}
	return text.DeclareSharedPath.With(path) // only an earlier spec has the path
}

// explainTies returns a clause for each remedy that a VM needs, or "".
func (s *State) explainTies(vm *logv1.VM) string {
	isTemporary := vm.TakeOver != "" || len(vm.Importing) > 0
	if isTemporary || vm.Deleting || s.hasLostShare(vm) {
		return ""
	}

	// Most VMs have one of these ties, which the rest of the explanation shows.
	usual := []vmspec.TieKind{vmspec.TieOneCopy, vmspec.TieNoPolicy, vmspec.TieLabels, vmspec.TieReadOnlyVolume}
	isUnusual := func(tie *blixardv1.HostTie) bool { return !slices.Contains(usual, vmspec.KindOfTie(tie)) }
	ties := s.Ties(vm)
	if vm.Spec.GetProcess() != nil || !slices.ContainsFunc(ties, isUnusual) {
		return ""
	}

	var clauses string
	for _, group := range vmspec.GroupByAdvice(ties) {
		clauses += "; it is tied to its host by " + vmspec.DescribeTies(group) + ": " + group[0].Advice
	}
	if record.AllowsNewDisks(vm) && record.IsTiedByShare(vm) {
		clauses += "; it stays there whatever on_host_loss is"
	}
	return clauses
}

// PossibleCopies returns how many copies the hosts allow a VM with a spec, at least 1. host has the VM, and may be nil.
func (s *State) PossibleCopies(spec *blixardv1.VMSpec, host *logv1.Node) uint32 {
	paths := vmspec.DataPaths(spec, nil)
	if host != nil && placement.UnsharedPath(host, paths) != "" {
		return 1
	}
	return uint32(max(s.hosts.CountWith(spec.GetRequire(), paths, vmspec.MaxCopies), 1))
}

// checkCopyHosts refuses the copies in the spec of a VM, if too few hosts have its labels and declare its paths. A copy on any
// other host could never take over. old is the VM before a change of its spec, or nil.
func (s *State) checkCopyHosts(vm, old *logv1.VM) *logv1.Response {
	spec := vm.Spec
	count := spec.Copies
	paths := vmspec.DataPaths(spec, nil)
	if count <= 1 || len(paths)+len(spec.Require) == 0 {
		return nil
	}

	// The hosts may have changed since, which must not prevent an update of something else.
	if old != nil {
		isNew := func(path string) bool { return !slices.Contains(vmspec.DataPaths(old.Spec, nil), path) }
		needsMore := count > old.Spec.Copies || slices.ContainsFunc(paths, isNew) || !maps.Equal(spec.Require, old.Spec.Require)
		if !needsMore {
			return nil
		}
	}

	host := s.Node(cmp.Or(vm.Placement.GetNodeId(), vm.ShareNodeId))
	if s.PossibleCopies(spec, host) >= count {
		return nil
	}
	if refusal := s.checkCopyCount(count); refusal != nil {
		return refusal
	}
	if labelled := s.hosts.CountWith(spec.Require, nil, int(count)); labelled < int(count) {
		return refuseField("spec.copies", text.CopiesNeedLabels, count, describeLabels(spec.Require), labelled)
	}

	// The refusal names the first path that leaves too few hosts.
	uses := bootspec.PathUses(spec, nil)
	for i, use := range uses {
		isLacking := host != nil && placement.UnsharedPath(host, paths[i:i+1]) != ""
		if !isLacking && s.hosts.CountWith(spec.Require, paths[:i+1], int(count)) == int(count) {
			continue
		}
		if use.Importable {
			return refuseField("spec.copies", text.CopiesBesideShare, vm.Name, use.Path, count)
		}
		return refuseField("spec.copies", text.CopiesNeedSharedPath, use.Path, count)
	}
	return refuseField("spec.copies", text.CopiesNeedSharedPath, paths[len(paths)-1], count)
}

// suitsVM reports whether a host has the labels and the paths with which a copy there could take over a VM.
func (s *State) suitsVM(vm *logv1.VM, host *logv1.Node) bool {
	// A tied VM follows no copy, so each host suits it equally.
	facts := host.GetHost().GetFacts()
	if facts == nil || record.IsTiedByShare(vm) {
		return true
	}

	if !placement.HasLabels(host, vm.Spec.GetRequire()) {
		return false
	}
	if vm.ShareNodeId == 0 {
		return true
	}

	isForbidden := func(path string) bool { return !bootspec.Within(path, facts.AllowPaths) }
	return placement.UnsharedPath(host, s.dataPaths(vm)) == "" && !slices.ContainsFunc(bootspec.HostPaths(vm.Spec), isForbidden)
}
