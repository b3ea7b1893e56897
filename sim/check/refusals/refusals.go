// Package refusals is the checker "refusals", which predicts the answer to a request from the records before its entry.
//
// Each operation lists its refusals as must(reason, condition). The request is refused if the condition holds, and has
// this reason only then, unless the reason is in partlyPredicted. If several rules apply, the cluster may return any of them.
//
// A refusal without a rule passes, because predicting all of them would repeat the product. So that the cluster can't
// pass by refusing everything, a soak fails for an operation that it never accepts: see check.NeverAccepted.
//
// A refusal by the scheduler is required for missing vCPUs, memory, disk space, labels and CPU models. The checkers of
// placements judge the other obstacles. The checker "access" predicts the refusals for roles.
package refusals

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises about answers.
const (
	Refused  = "a forbidden request is refused"
	Accepted = "a request is refused only for a true reason"
)

// prediction collects the refusals of one request.
type prediction struct {
	newest.Records
	cmd      *logv1.Command
	isStart  bool // the request gives a stopped VM its resources back
	required []string
	listed   []string // the reasons of all rules for the request, whether or not their conditions hold
}

// rule is must or ignore.
type rule func(*text.Template, bool)

// must requires a refusal if its condition holds.
func (p *prediction) must(t *text.Template, holds bool) {
	p.listed = append(p.listed, t.Name)
	if holds {
		p.required = append(p.required, t.Name)
	}
}

// ignore is the rule for a request that the cluster may accept without looking at a condition.
func ignore(*text.Template, bool) {}

// partlyPredicted has the reasons that the cluster also returns in cases that no rule describes.
var partlyPredicted = []*text.Template{
	text.AddressInUse, text.BackupAwaitsRestore, text.CannotMove, text.CannotSnapshot, text.CopiesNeedHosts, text.CopiesUnsupported,
	text.DomainNeedsAdmin, text.FloatingNoHost, text.FloatingOfNode, text.HostPortNotAllowed, text.HostRangeOverlaps,
	text.HostUnfitForMove, text.KeysChanged, text.LeaseNeedsAdmin, text.NoHostForMove, text.NoRoomForRestore, text.NoRoomForSnapshot,
	text.NoRoomForVolume, text.NotBackedUp, text.NotEnoughDisk, text.OnlyVoter, text.PodPaused,
	text.PortAddressUnknown, text.PortIsAllowed, text.PortIsPublished, text.PortOfNode, text.PromoteSilent, text.RecoverHasInSyncCopy,
	text.RecoverNeedless, text.RecoverPartial, text.RecoverWithoutCopy, text.RequestIDExpired, text.SecretInUse,
	text.ServiceIsPrivileged, text.SnapshotInUse, text.SnapshotLacksDisk, text.SpecVolumeNotFound, text.StartDoesNotFit,
	text.UpdateDoesNotFit, text.VMStillDeleting, text.VolumeDeleting, text.VolumeLost, text.VolumeMoving, text.VolumeWritten,
	text.VolumesApart, text.VMMoveIsEnding, text.VMLeaving,
	text.ImportMountPointTaken, text.ImportReplacedByVolume, text.ImportSuperseded, text.ImportUnderWay,
}

// busyRefusals has the reasons with which an operation under way excludes other requests (core/cluster/busy.go).
var busyRefusals = []*text.Template{
	text.VMDeleting, text.VMRestoring, text.VMSnapshotting, text.VMImporting, text.VMMoving, text.VMMoveIsEnding, text.VMLeaving,
}

func hasReasonIn(err *logv1.Error, reasons []*text.Template) bool {
	return slices.ContainsFunc(reasons, func(t *text.Template) bool { return t.Name == err.Reason })
}

// Check compares the answer to a command with the prediction. err is nil if the command was accepted.
// Check returns the broken promise and an explanation, or two empty strings.
func Check(before newest.Records, cmd *logv1.Command, err *logv1.Error) (promise, why string) {
	p := predict(before, cmd)
	if err == nil {
		if len(p.required) > 0 {
			return Refused, fmt.Sprintf("is accepted, want %v", p.required)
		}
		return "", ""
	}

	// A stop and a deletion are the ways out of an operation that is stuck, so even a true reason is not an excuse.
	if stopsOrDeletesVM(cmd) && hasReasonIn(err, busyRefusals) {
		return Accepted, fmt.Sprintf("is refused with %s %q, although a stop and a deletion are always accepted", err.Reason, err.Args)
	}

	if p.misdescribesVM(err) {
		return Accepted, fmt.Sprintf("is refused with %s %q, which is not true", err.Reason, err.Args)
	}

	hasOtherCauses := hasReasonIn(err, partlyPredicted)
	isPredictable := slices.Contains(p.listed, err.Reason) && !hasOtherCauses
	if !isPredictable || slices.Contains(p.required, err.Reason) {
		return "", ""
	}
	return Accepted, fmt.Sprintf("is refused with %s %q, want %v", err.Reason, err.Args, p.required)
}

// stopsOrDeletesVM reports whether a command stops a whole VM, or deletes one.
func stopsOrDeletesVM(cmd *logv1.Command) bool {
	if power := cmd.GetPower(); power != nil {
		return !power.Run && !power.Restart && power.Container == ""
	}
	return cmd.GetDeleteVm() != nil
}

// misdescribesVM reports whether a refusal claims a state that the VM in its first argument is not in.
func (p *prediction) misdescribesVM(err *logv1.Error) bool {
	if len(err.Args) == 0 || p.VM(err.Args[0]) == nil {
		return false
	}

	vm := p.VM(err.Args[0])
	switch err.Reason {
	case text.VMLeaving.Name:
		return !vm.Placement.GetLeaving() && vm.Migration.GetState() != logv1.MigrationState_MIGRATION_STATE_LEAVING
	case text.VMMoveIsEnding.Name:
		return vm.Migration.GetOther() == nil
	case text.VMSnapshotting.Name:
		return !p.isSnapshotted(vm)
	case text.ImportUnderWay.Name:
		return !slices.Contains(vm.Importing, err.Args[1])
	case text.DiskIsPersistent.Name:
		return vm.TakeOver == "" && !newest.HasPersistentDisk(p.Records, vm)
	}
	return false
}

func (p *prediction) isSnapshotted(vm *logv1.VM) bool {
	return newest.Any(p.Records, func(snapshot *logv1.VMSnapshot) bool {
		return snapshot.VmUid == vm.Uid && snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING
	})
}

// IsForbidden reports whether a rule requires the refusal of a command.
func IsForbidden(before newest.Records, cmd *logv1.Command) bool {
	return len(predict(before, cmd).required) > 0
}

func predict(before newest.Records, cmd *logv1.Command) *prediction {
	p := &prediction{Records: before, cmd: cmd}
	p.anyOp()

	// Each of these ignores the operations of the others.
	op := newest.OpOf(cmd)
	p.vmOp(op)
	p.snapshotOp(op)
	p.volumeOp(op)
	p.imageOp(op)
	p.nodeOp(op)
	p.networkOp(op)
	p.clusterOp(op)
	p.scheduleOp(op)
	p.projectOp(op)
	p.longLeaseOp(op)
	return p
}

// anyOp has the refusals that all operations share.
func (p *prediction) anyOp() {
	cmd := p.cmd
	revision, _ := record.RequestRevision(cmd.RequestId)
	p.must(text.RequestIDFromFuture, revision > p.Meta().Applied)
	p.must(text.RequestIDExpired, revision < p.Meta().Restored)

	// Simulated users name only existing fields. After a rename, their updates would otherwise stop unnoticed.
	p.must(text.MaskUnknown, false)

	_, neededVersion := logv1.FindNewerField(cmd, max(p.Meta().GetSettings().GetClusterVersion(), 1))
	p.must(text.FieldNeedsClusterVersion, cmd.RequestId != "" && neededVersion != 0)

	p.must(text.SessionEnded, p.hasEnded(cmd.Session) || p.hasEnded(cmd.IfSession))

	// Conditions are predicted only for VMs.
	kind, name := record.SubjectOf(cmd)
	if kind != logv1.Kind_KIND_VM {
		return
	}

	vm := p.VM(name)
	p.must(text.VMNotFound, vm == nil && cmd.GetPatchTags() == nil)
	p.must(text.UIDDiffers, vm != nil && differs(cmd.IfUid, vm.Uid))
	p.must(text.RevisionDiffers, cmd.IfRevision != 0 && cmd.IfRevision < vm.GetChangeRevision())
}

// isRestricted reports whether the caller is certainly not an admin.
func (p *prediction) isRestricted() bool {
	const admin = logv1.Role_ROLE_ADMIN
	credential := p.cmd.Credential
	switch {
	case credential.GetToken() != "":
		return p.anyToken(func(t *logv1.Token) bool { return t.Hash == credential.Token && t.Role != admin })
	case credential.GetLocalUser() != "":
		return p.anyNode(func(n *logv1.Node) bool {
			forAll := "local/" + n.Name
			user := cmp.Or(newest.Named[*logv1.User](p.Records, forAll+"/"+credential.LocalUser), newest.Named[*logv1.User](p.Records, forAll))
			return n.Key == credential.Key && user.GetNodeId() == n.Id && user.Role != admin
		})
	case credential.GetKey() != "":
		return newest.Any(p.Records, func(u *logv1.User) bool { return u.Key == credential.Key && u.Role != admin })
	}
	return false
}

func (p *prediction) hasEnded(session uint64) bool {
	return session != 0 && (p.Session(session) == nil || p.Session(session).Ended || session < p.Meta().Restored)
}

// differs reports whether a request names a value, and the record has another one.
func differs[T comparable](requested, recorded T) bool {
	var unset T
	return requested != unset && requested != recorded
}

func (p *prediction) anyVM(matches func(*logv1.VM) bool) bool { return newest.Any(p.Records, matches) }
func (p *prediction) anyNode(matches func(*logv1.Node) bool) bool {
	return newest.Any(p.Records, matches)
}
func (p *prediction) anyToken(matches func(*logv1.Token) bool) bool {
	return newest.Any(p.Records, matches)
}

func (p *prediction) anyVolume(matches func(*logv1.ClusterVolume) bool) bool {
	return newest.Any(p.Records, matches)
}

// anyHolder reports whether a matching VM holds a volume.
func (p *prediction) anyHolder(volume *logv1.ClusterVolume, matches func(*logv1.VM) bool) bool {
	return p.anyVM(func(vm *logv1.VM) bool { return newest.Holds(vm, volume) && matches(vm) })
}

// anyEarlier reports whether the history of a VM has a matching generation.
func (p *prediction) anyEarlier(vm *logv1.VM, matches func(*logv1.Generation) bool) bool {
	return slices.ContainsFunc(p.History(vm.Name), matches)
}

// all matches each value.
func all[T any](T) bool { return true }
