package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A trial is a restore beside a cluster that still runs, possibly in the same network.
//
// Invariant: no state of a trial has anything with which its nodes or guests could reach the real cluster or the world.
// The entry of the restore establishes that before any node runs with the state, and later operations keep it:
//
//	                    the restore                            afterwards
//	id, CA              are replaced, and there is no proof    no operation changes the id
//	old nodes, users    are removed                            the CA is another one
//	webhook, addresses  are removed                            are refused
//	networks            become internal                        others are refused
//	VMs                 are isolated, or else stopped          a spec or a start that is not isolated is refused
//	backups             count as disabled: see backup.IsEnabled
//
// Hosts need no rule of their own, so a restart of a daemon changes nothing.

// maxTrialChanges keeps Meta small, which each entry of the log has.
const maxTrialChanges = 64

// IsTrial reports whether the cluster is a trial restore.
func (s *State) IsTrial() bool { return s.meta.GetTrial() != nil }

// refuseInTrial returns a refusal if the cluster is a trial, and otherwise nil.
func (s *State) refuseInTrial(reason *text.Template) *logv1.Response {
	if !s.IsTrial() {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, reason)
}

// beginTrial completes a restore as a trial, or returns a refusal. first is the node that restores.
func (tx *tx) beginTrial(start *logv1.TrialStart, first *logv1.Node) *logv1.Response {
	origin := record.OriginID(tx.meta)
	tx.meta.Trial = &logv1.Trial{OriginClusterId: origin, StartTime: start.StartTime}
	tx.meta.ClusterId = start.ClusterId
	tx.putRecord(caKey, &logv1.Authority{Certificate: start.CaCertificate, PrivateKey: start.CaPrivateKey, Revision: tx.index})
	tx.addEvent(vocab.EventClusterRestored, "", first.Name, text.TrialBegun.With(origin))

	// The originals may keep running, and nobody from the backup has access. So there is nothing to confirm or to review.
	tx.meta.Recovery = &logv1.Recovery{Reviewed: true, Confirmed: true, LacksReports: true}
	tx.deleteTokens(func(*logv1.Token) bool { return true })
	for _, user := range tx.Users() {
		if user.NodeId != first.Id {
			tx.deleteRecord(userPrefix + user.Name)
		}
	}

	tx.deleteRecord(webhookKey)
	for _, floating := range tx.FloatingAddresses() {
		tx.deleteRecord(floatingPrefix + floating.Address)
	}
	if refusal := tx.isolateNetworks(); refusal != nil {
		return refusal
	}
	allVMs := func(yield func(*logv1.VM) bool) { tx.VMs("", yield) }
	for _, vm := range slices.Collect(allVMs) {
		if refusal := tx.isolateVM(vm); refusal != nil {
			return refusal
		}
	}

	// The tunnel would call each old host that keeps its record.
	for _, node := range slices.Collect(tx.Nodes) {
		if node.Id == first.Id {
			continue
		}
		if resp := tx.removeNode(&logv1.RemoveNodeOp{Name: node.Name, Lost: true}); resp.Error != nil {
			return resp
		}
	}
	return nil
}

// noteTrialChange adds a marker to Trial.changes.
func (tx *tx) noteTrialChange(change string) {
	trial := logv1.Shallow(tx.meta.Trial)
	if len(trial.Changes) > maxTrialChanges || slices.Contains(trial.Changes, change) {
		return
	}
	if len(trial.Changes) == maxTrialChanges {
		change = text.TrialDropsMore.With()
	}

	trial.Changes = append(slices.Clip(trial.Changes), change)
	tx.meta.Trial = trial
}

// isolateNetworks makes all networks internal. The attachments to a former bridge are wrong until isolateVM replaces them.
func (tx *tx) isolateNetworks() *logv1.Response {
	for _, old := range slices.Collect(tx.Networks) {
		isolated := clone(old)
		isolated.Spec.Internal = true
		isolated.Spec.HostPorts = nil

		if bridge := old.Spec.Bridge; bridge != "" {
			routed, err := network.NewNetwork(old.Name, &logv1.NetworkSpec{Internal: true}, tx.NetworkView())
			if err != nil {
				return &logv1.Response{Error: err}
			}
			isolated.Spec = routed
			tx.noteTrialChange(text.TrialDropsBridge.With(old.Name, bridge))
		}
		tx.putRecord(networkKey(old.Name), isolated)
	}
	return nil
}

// isolateVM stores an unplaced VM without all that leads out of its networks, and stops it if something remains.
func (tx *tx) isolateVM(old *logv1.VM) *logv1.Response {
	vm := clone(old)
	isBridged := func(a *logv1.Attachment) bool { return !network.IsRouted(a) }
	vm.Attachments = slices.DeleteFunc(vm.Attachments, isBridged)
	isolateSpec(vm.Spec, old)
	isolateSpec(vm.WrittenSpec, old)

	if len(vm.Attachments) < len(old.Attachments) {
		var err *logv1.Error
		vm.Attachments, err = tx.addresses.Attach(vm, tx.Network)
		if err != nil {
			return &logv1.Response{Error: err}
		}
	}
	tx.recordShares(vm)

	why := tx.WhyNotIsolated(vm)
	if why == "" {
		tx.noteDropped(old)
	} else if record.NeedsHost(vm) {
		vm.Run = false
		vm.Paused = false
		vm.Deallocated = true
		tx.setPhase(vm, logv1.Phase_PHASE_STOPPED, vocab.Stopped, text.TrialKeepsDown.With(why))
	}
	tx.putRecord(vmKey(vm.Name), vm)
	return nil
}

// isolateSpec changes a copy of the written or the effective spec of a VM. The spec may be nil.
func isolateSpec(spec *blixardv1.VMSpec, original *logv1.VM) {
	if spec == nil {
		return
	}
	spec.Devices = nil
	spec.Require = nil // a spare machine has no labels

	vmspec.EditContainers(spec, func(container bootspec.Container) {
		edited := container.Spec
		edited.Domains = nil

		// The shares of a NixOS spec are built into the system that the trial is to test.
		if edited.GetNixos() == nil {
			edited.Shares = slices.DeleteFunc(edited.Shares, isDataShare)
		}

		for _, nic := range edited.NetworkInterfaces() {
			nic.Ports = nil
			wasBridged := func(a *logv1.Attachment) bool { return a.Network == nic.GetNetwork() && !network.IsRouted(a) }
			if slices.ContainsFunc(original.Attachments, wasBridged) {
				nic.Address = ""
				nic.Mac = ""
			}
		}

		redirected := clone(edited.Health)
		if record.RedirectProbe(redirected, record.Container(original, container.Name)) {
			edited.Health = redirected
		}
	})
}

func isDataShare(share *blixardv1.Share) bool { return !bootspec.SharesStore(share) }

// noteDropped records what a VM of the backup lacks in the trial. Nobody expects its ports and domains there.
func (tx *tx) noteDropped(vm *logv1.VM) {
	for _, share := range vm.Spec.Shares {
		if isDataShare(share) {
			tx.noteTrialChange(text.TrialDropsShare.With(vm.Name, share.Source))
		}
	}
	if len(vm.Spec.Devices) > 0 {
		tx.noteTrialChange(text.TrialDropsDevice.With(vm.Name))
	}
	if len(vm.Spec.Require) > 0 {
		tx.noteTrialChange(text.TrialDropsLabels.With(vm.Name))
	}
}

// WhyNotIsolated returns why a VM must not run in this trial, as a marker of package text. The result is "" if it may, or if the
// cluster is not a trial. The networks need no check, because all are internal.
func (s *State) WhyNotIsolated(vm *logv1.VM) string {
	if !s.IsTrial() {
		return ""
	}

	spec := vm.Spec
	share := slices.IndexFunc(spec.Shares, isDataShare)
	hasModules := len(spec.GetNixos().GetModules())+len(spec.GetNixos().GetFlakeModules()) > 0
	switch {
	case slices.Contains(vmspec.Services(spec), bootspec.IngressService):
		return text.OrdersCertificates.With()
	case share >= 0:
		return text.NeedsHostPath.With(spec.Shares[share].Source)
	case vm.TakeOver != "":
		return text.NeedsHostPath.With(vm.TakeOver)
	case len(spec.Devices) > 0:
		return text.UsesHostDevice.With()
	case len(spec.NixosInterfaces()) > 0:
		return text.SystemHasInterface.With()
	case hasModules && vm.Runner == nil:
		return text.ModulesAreUnbuilt.With()
	}
	return record.WhyNotIsolable(vm)
}

// checkTrialAllows refuses the spec or the start of a VM that this trial can't isolate.
func (s *State) checkTrialAllows(vm *logv1.VM) *logv1.Response {
	if why := s.WhyNotIsolated(vm); why != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TrialRefusesVM, vm.Name, why)
	}
	return nil
}

// mayFallBackTo reports whether a trial lets a VM start with an earlier generation, which the restore has not isolated.
func (s *State) mayFallBackTo(vm *logv1.VM, earlier *logv1.Generation) bool {
	if !s.IsTrial() {
		return true
	}
	return s.WhyNotIsolated(&logv1.VM{Name: vm.Name, Spec: earlier.Spec, Runner: earlier.Runner}) == ""
}

// noteTrialData records the time at which the last volume of a trial gets its data.
func (tx *tx) noteTrialData() {
	if !tx.IsTrial() || tx.HasUnpopulatedVolumes() || !tx.before.HasUnpopulatedVolumes() {
		return
	}
	tx.meta.Trial = logv1.Shallow(tx.meta.Trial)
	tx.meta.Trial.DataTime = tx.wallTime()
}

// hostForTriedVolumes returns a host for the volumes of a stopped VM, whatever else the VM would need, or nil.
func (s *State) hostForTriedVolumes(vm *logv1.VM) *logv1.Node {
	if host := s.Node(s.hostOfVMOrItsData(vm)); host != nil {
		return host
	}

	var mib uint64
	for _, volume := range s.HeldVolumes(vm) {
		mib += record.VolumeMiB(volume)
	}
	return s.hostForVolumes(mib, nil)
}
