package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// buildingMessage returns the message of a VM that waits for its Build.
func (u *Unit) buildingMessage() string {
	if len(u.Want.Importing) > 0 {
		return "the host is building the VM, and importing " + u.Want.Importing[0]
	}
	return "the host is building or fetching the files of the VM"
}

// buildState tracks the Builds of a VM. A Build runs concurrently with other actions, and may be for a
// newer spec than the running one.
type buildState struct {
	id        uint64        // ID of the Build in progress, or 0
	spec      spec          // spec of the newest Build
	cancelled bool          // a Kill was issued while it was in progress
	builtSpec spec          // spec of the newest successful Build
	runner    *logv1.Runner // the result of that Build
	failed    failedBuilds

	endRevision uint64 // of the assignment under which the newest Build has ended

	imports     bool // the newest Build has Action.Import
	hasImported bool // so had the newest successful one
}

// failedBuilds has the error and backoff of builds that failed while an older spec was running or
// available as a fallback.
type failedBuilds struct {
	message string
	count   uint32
	retryAt int64
}

// spec identifies the subject of a Build: one spec generation of one incarnation, with its present kernel.
type spec struct {
	index      uint64
	generation uint32
	kernel     string
}

func (u *Unit) assignedSpec() spec {
	return spec{index: u.Want.GetIncarnation().GetIndex(), generation: u.Want.GetSpecGeneration(), kernel: u.Want.GetKernel()}
}

// isBuilt reports whether the newest successful Build was for the assigned spec.
func (u *Unit) isBuilt() bool { return u.build.builtSpec == u.assignedSpec() }

// needsImport reports whether the assigned spec needs another Build, because the guest could still write to its
// originals during the previous one.
func (u *Unit) needsImport() bool { return len(u.Want.Importing) > 0 && !u.build.hasImported }

// hasIssuedBuild reports whether the newest Build was for the assigned spec, whatever its result.
func (u *Unit) hasIssuedBuild() bool { return u.build.spec == u.assignedSpec() }

// isBuilding reports whether a Build of the assigned spec is in progress.
func (u *Unit) isBuilding() bool { return u.build.id != 0 && u.hasIssuedBuild() }

// hasBuildFailed reports whether the Build of the assigned spec has failed or was cancelled.
func (u *Unit) hasBuildFailed() bool { return u.hasIssuedBuild() && u.build.id == 0 && !u.isBuilt() }

// forgetFailureOfEarlierTry lets a user try a kernel again. Otherwise its old error would cause a fallback before any download.
// The host may never see the withdrawal between two tries, so each later assignment counts as a new try.
func (u *Unit) forgetFailureOfEarlierTry() {
	isNewTry := u.Want.GetHasFallbackKernel() && u.Want.GetRevision() != u.build.endRevision
	if !isNewTry {
		return
	}

	u.build.failed.message = ""
	if u.hasBuildFailed() {
		u.build.spec.kernel = "" // so the failure is that of another spec
	}
}

// planBuild builds the spec for the next start while the instance runs.
func (u *Unit) planBuild(now int64, c Context) *Action {
	if !u.needsBuildWhileRunning() {
		u.build.failed.message = ""
		return nil
	}
	if !u.hasIssuedBuild() {
		u.build.failed = failedBuilds{} // the backoff belongs to an older spec
		return u.issueBuild(c)
	}

	if u.isBuilding() {
		return nil
	}
	if u.waitsUntil(now, u.build.failed.retryAt) {
		return nil
	}
	return u.issueBuild(c)
}

// needsBuildWhileRunning reports whether the assigned spec of a live instance must be built. The running spec is
// built again only for a restart, or if the cluster has no record of its Nix runner.
func (u *Unit) needsBuildWhileRunning() bool {
	if u.isBuilt() {
		return false
	}

	hasNewSpec := u.Want.SpecGeneration != u.specGeneration
	usesNix := u.Want.Spec.GetNixos() != nil || u.Want.Spec.GetFlake() != nil
	lacksRunner := usesNix && u.Want.Runner == nil
	return hasNewSpec || u.needsRestart() || lacksRunner
}

func (u *Unit) issueBuild(c Context) *Action {
	// The VM may return to the kernel that is built. Without another Build, its spec would count as new at each start, and
	// so never get a backoff.
	if u.build.builtSpec.kernel != u.Want.Kernel {
		u.build.builtSpec = spec{}
	}

	a := u.newAction(c, Build)
	a.Import = len(u.Want.Importing) > 0 && !u.MayHaveProcess()
	u.build.imports = a.Import
	u.build.spec = u.assignedSpec()
	u.build.id = a.ID
	u.build.cancelled = false
	return a
}

// cancelBuild cancels the pending Build, once. The VM's files may be in use until the Build is
// answered.
func (u *Unit) cancelBuild(c Context) *Action {
	if u.build.cancelled {
		return nil
	}
	return u.newAction(c, Kill)
}

// finishBuild records the result of a Build. A failed build fails the VM only if no older spec is
// running or can be started.
func (u *Unit) finishBuild(now int64, d Done) {
	cancelled := u.build.cancelled || u.hasIssuedAbandon()
	u.build.id = 0
	u.build.cancelled = false
	u.build.endRevision = u.Want.GetRevision()

	switch {
	case cancelled:
		showsExit := u.status.phase == logv1.Phase_PHASE_STOPPED || u.status.phase == logv1.Phase_PHASE_FAILED
		if u.Seen.Liveness != Alive && !showsExit {
			u.setStatus(logv1.Phase_PHASE_PENDING, vocab.Cancelled, "the build or download was cancelled")
		}
	case d.Err == "":
		mark.ReachIf(u.Want != nil && !u.hasIssuedBuild(), "nix: a build succeeds after its spec was replaced")
		u.build.builtSpec = u.build.spec
		u.build.runner = d.Runner
		u.build.hasImported = u.build.imports
		u.build.failed = failedBuilds{}
	case u.Seen.Liveness == Alive || u.fallbackSpec() != nil:
		u.build.failed.count++
		u.build.failed.message = d.Remedy.After(sanitizeMessage(d.Err))
		u.build.failed.retryAt = now + backoffDelay(u.UID, u.build.failed.count)
	default:
		u.failWithBackoff(now, vocab.BuildFailed, d.Err)
		u.status.remedy = d.Remedy
	}
}
