package access

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// A request requires the right Deploy if it uses, changes or takes something of a project:
//
//	a command ──► claimsOf ──┐
//	                         ├──► ProjectOf ──► a project, or ""
//	exec, cp, an export ─────┘
//
// Roles apply to the whole cluster, so the right is the same for all projects. Whether and where a VM runs is
// left to operators, who could stop it with a drain anyway.

// ProjectClaim is a claim of a request that belongs to a project. The zero value means that the request has none.
type ProjectClaim struct {
	index.Claim
	Project string
}

// ProjectOf returns the project that something belongs to or is reserved for, or "".
func ProjectOf(s Records, claim index.Claim) string {
	if project := cmp.Or(ownerOf(s, claim), s.Usage().Claimant(claim)); project != "" {
		return project
	}

	switch claim.Kind {
	case index.ClaimImage: // the uploaded files of a project often have its passwords, and so do their earlier versions
		for name := range s.Usage().OfUpload(claim.Name) {
			if project := s.VM(name).GetProject(); project != "" {
				return project
			}
		}
	case index.ClaimRepository:
		if claim.Name == bootspec.IngressRepository { // also before the ingress exists
			return bootspec.IngressProject
		}
	case index.ClaimVolume: // an imported volume has the name that Compose would give it, and joins with the next deploy
		return projectInName(s, claim.Name, "_")
	}
	return ""
}

// ownerOf is ProjectOf without the things that the VMs of a project only use.
func ownerOf(s Records, claim index.Claim) string {
	switch claim.Kind {
	case index.ClaimVM:
		return ProjectOfVM(s, s.VM(claim.Name))
	case index.ClaimSnapshot:
		return projectOfSnapshot(s, s.Snapshot(claim.Name))
	case index.ClaimVolume:
		volume := s.Volume(claim.Name)
		if volume.GetOwner() != "" {
			return ProjectOfVM(s, s.VMByUID(volume.Owner))
		}
		return volume.GetProject()
	case index.ClaimSecret:
		return s.Secret(claim.Name).GetProject()
	case index.ClaimNetwork:
		return s.Network(claim.Name).GetProject()
	case index.ClaimService: // also before the first deploy, which would otherwise find a foreign replica
		return vmspec.ProjectOfService(claim.Name)
	case index.ClaimName:
		return projectInName(s, claim.Name, "_-")
	}
	return ""
}

// ProjectOfVM returns the project of a VM, which may be nil. An admin can let another VM use what belongs to a
// project. That VM would be a way in, so the result is then that project.
func ProjectOfVM(s Records, vm *logv1.VM) string {
	if vm == nil || vm.Project != "" {
		return vm.GetProject()
	}

	for _, spec := range possibleSpecs(s, vm) {
		for _, claim := range index.ClaimsOf(vm.Name, spec) {
			if project := ownerOf(s, claim); project != "" {
				mark.Reach("access: a VM without a project uses what belongs to one")
				return project
			}
		}
	}
	return ""
}

// projectOfSnapshot also considers the VM of a snapshot, which may have joined a project since. The snapshot may be nil.
func projectOfSnapshot(s Records, snapshot *logv1.VMSnapshot) string {
	return cmp.Or(snapshot.GetProject(), ProjectOfVM(s, s.VMByUID(snapshot.GetVmUid())))
}

// projectInName returns the existing project with which a name such as shop_data or shop-web-1 begins, or "".
// The next deploy may need such a name. The project of the ingress always counts, because everybody knows its names.
func projectInName(s Records, name, separators string) string {
	for i := range min(len(name), vmspec.MaxName) {
		isSeparator := strings.IndexByte(separators, name[i]) >= 0
		if isSeparator && (name[:i] == bootspec.IngressProject || s.HasProject(name[:i])) {
			mark.Reach("access: a name is reserved for a project")
			return name[:i]
		}
	}
	return ""
}

// ProjectClaimOf returns the first claim of a command that belongs to a project. The result is complete for the commands
// that RightFor opens to other users than admins.
func ProjectClaimOf(s Records, cmd *logv1.Command) ProjectClaim {
	if cmd.Project != "" {
		return ProjectClaim{index.Claim{Kind: index.ClaimName, Name: cmd.Project}, cmd.Project}
	}
	for _, claim := range claimsOf(s, cmd) {
		if project := ProjectOf(s, claim); project != "" {
			return ProjectClaim{claim, project}
		}
	}

	// Everybody may run a project's image. But another content under its name would arrive with the next deploy.
	var projectClaim ProjectClaim
	isInProject := func(vm *logv1.VM) bool {
		projectClaim.Project = vm.GetProject()
		return projectClaim.Project != ""
	}
	image, changes := changesImageOf(s, cmd, isInProject)
	if !changes {
		return ProjectClaim{}
	}
	projectClaim.Claim = index.Claim{Kind: index.ClaimImage, Name: image}
	return projectClaim
}

// claimKinds has the kinds of resources that can belong to a project.
var claimKinds = map[logv1.Kind]index.ClaimKind{
	logv1.Kind_KIND_VM:       index.ClaimVM,
	logv1.Kind_KIND_VOLUME:   index.ClaimVolume,
	logv1.Kind_KIND_NETWORK:  index.ClaimNetwork,
	logv1.Kind_KIND_SNAPSHOT: index.ClaimSnapshot,
}

// claimsOf returns what a command uses, changes or takes. By default, that is its subject and what its specs add.
func claimsOf(s Records, cmd *logv1.Command) (claims []index.Claim) {
	add := func(kind index.ClaimKind, name string) { claims = append(claims, index.Claim{Kind: kind, Name: name}) }
	if kind, name := record.SubjectOf(cmd); claimKinds[kind] != "" {
		add(claimKinds[kind], name)
	}

	switch op := cmd.Op.(type) {
	case *logv1.Command_Pause, *logv1.Command_MigrateVm, *logv1.Command_CancelMigration:
		return nil
	case *logv1.Command_Power:
		if !discardsData(s, op.Power) {
			claims = nil
		}
		claims = append(claims, claimsOfStart(s, op.Power)...)
	case *logv1.Command_DeleteVm:
		if op.DeleteVm.GetVolumes() {
			claims = append(claims, claimsOfKinds(s.VM(op.DeleteVm.Name).GetSpec(), index.ClaimVolume)...)
		}
	case *logv1.Command_CreateSnapshot:
		add(index.ClaimVM, op.CreateSnapshot.GetVm())
	case *logv1.Command_RestoreSnapshot: // a revert also replaces the volumes that its VM may only read
		claims = append(claims, claimsOfKinds(s.Snapshot(op.RestoreSnapshot.GetName()).GetSpec(), index.ClaimVolume)...)
	case *logv1.Command_AddContainer: // uploaded files have the format of a root file system
		add(index.ClaimImage, op.AddContainer.GetDigest())
	case *logv1.Command_CreateVolume:
		add(index.ClaimName, op.CreateVolume.GetName())
	case *logv1.Command_PutSecret:
		add(index.ClaimSecret, op.PutSecret.GetName())
		if s.Secret(op.PutSecret.GetName()) == nil {
			add(index.ClaimName, op.PutSecret.GetName())
		}
	case *logv1.Command_DeleteSecret:
		add(index.ClaimSecret, op.DeleteSecret.GetName())
	}

	for _, change := range specChanges(s, cmd) {
		claims = append(claims, change.newClaims(s)...)
	}
	return claims
}

// claimsOfStart returns what a start takes back. A project may have got these ports and volumes since the VM was
// stopped, and must find them free after a stop of its own.
func claimsOfStart(s Records, op *logv1.PowerOp) []index.Claim {
	vm := s.VM(op.GetName())
	if !op.GetRun() || !vm.GetDeallocated() || vm.Project != "" {
		return nil
	}
	return claimsOfKinds(vm.Spec, index.ClaimPorts, index.ClaimVolume)
}

func claimsOfKinds(spec *blixardv1.VMSpec, kinds ...index.ClaimKind) []index.Claim {
	return slices.DeleteFunc(index.ClaimsOf("", spec), func(claim index.Claim) bool { return !slices.Contains(kinds, claim.Kind) })
}

// newClaims returns the claims that a VM does not have yet. A VM keeps what it had before a project came.
func (c specChange) newClaims(s Records) []index.Claim {
	claims := index.ClaimsOf(c.vm, c.next)
	for _, container := range bootspec.Containers(c.next) {
		if root := s.Image(container.Spec.GetImage().GetReference()); root != nil {
			claims = append(claims, index.Claim{Kind: index.ClaimImage, Name: root.Digest})
		}
	}
	if c.old == nil {
		return append(claims, index.Claim{Kind: index.ClaimName, Name: c.vm})
	}

	has := map[index.Claim]bool{}
	for _, claim := range index.ClaimsOf(c.vm, vmspec.AsRequest(c.old)) {
		has[claim] = true
	}
	return slices.DeleteFunc(claims, func(claim index.Claim) bool { return has[claim] })
}

// isProjectLock reports whether deploys wait for a lock.
func isProjectLock(lock string) bool { return strings.HasPrefix(lock, vmspec.ProjectLockPrefix) }
