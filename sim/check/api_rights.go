package check

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// methodRoles has the lowest role for a method (docs/spec/security.md). Any other read needs a viewer, and any other change an admin.
var methodRoles = func() map[protoreflect.Name]logv1.Role {
	lists := map[logv1.Role]string{
		logv1.Role_ROLE_NONE:   "CheckAccess GetAuthority GetRevision",
		logv1.Role_ROLE_VIEWER: "StreamVMLogs Watch EnsureHostKey",
		logv1.Role_ROLE_OPERATOR: `StartVM StopVM RestartVM PauseVM ResumeVM MigrateVM CancelVMMigration
			CordonNode UncordonNode DrainNode CreateSession RenewSession DeleteSession StartBackups`,
		logv1.Role_ROLE_EDITOR: `CreateVM BatchCreateVMs UpdateVM DeleteVM RollbackVM PlanVMs CreateSecret DeleteSecret
			UploadImage NameImage DownloadImage PullImage ImportImage PrefetchImage DeleteImage
			CreateSnapshot UpdateSnapshot DeleteSnapshot RestoreSnapshot CloneSnapshot
			CreateVolume UpdateVolume RecoverVolume VerifyVolume RepairVolume DeleteVolume
			ReadDisk WriteVolume AdoptOrphanedDisk DeleteOrphanedDisk
			ExecVM SignalVM ListVMProcesses CopyToVM CopyFromVM WriteVMConsole`,
		adminRole: "ListTokens ListUsers BackupCluster GetRestore PlanRecovery VerifyRevocations FindMissingPaths InspectImport MeasureShares",
	}

	roles := map[protoreflect.Name]logv1.Role{}
	for role, names := range lists { // any order: each method is in one list
		for name := range strings.FieldsSeq(names) {
			roles[protoreflect.Name(name)] = role
		}
	}
	return roles
}()

// principalOf returns the caller of a call whose gate has read a state. The checker "access" covers how a state finds it.
func principalOf(call *frontend.Call) cluster.Principal {
	return call.Gate.State.Principal(call.Credential)
}

// mayCall reports whether the state that the gate has read allows a call.
func mayCall(call *frontend.Call) bool {
	if hasTokenEnded(call) {
		return false
	}

	caller := principalOf(call)
	switch call.Request.(type) {
	case *blixardv1.LoginRequest:
		return call.Gate.State.Allowed(call.Credential, access.Login) == nil
	case *blixardv1.GetClusterRequest: // its handler checks a local caller
		if call.IsLocal {
			return true
		}
	case *blixardv1.CreateClusterRequest, *blixardv1.JoinClusterRequest, *blixardv1.RejoinClusterRequest,
		*blixardv1.RestoreClusterRequest, *blixardv1.PlanRecoveryRequest, *blixardv1.RecoverClusterRequest,
		*blixardv1.BackupClusterRequest, *blixardv1.SetUserRoleRequest:
		if call.IsLocal && call.Credential.Owner { // needs no role, because the machine has the data anyway
			return true
		}
	case *blixardv1.ListImagesRequest:
		if caller.Node != nil {
			return true
		}
	case *blixardv1.ListNodesRequest, *blixardv1.CheckFirewallsRequest:
		if strings.HasPrefix(caller.Name, "local/") {
			return true
		}
	}

	method := frontend.MethodOf(call.Request)
	if role, isListed := methodRoles[method.Name()]; isListed {
		return caller.Role >= role
	}
	if method.IsRead() {
		return caller.Role >= logv1.Role_ROLE_VIEWER
	}
	return caller.Role == adminRole
}

// hasTokenEnded reports whether only the server's wall clock has passed the end of the caller's token.
func hasTokenEnded(call *frontend.Call) bool {
	state := call.Gate.State
	return slices.ContainsFunc(state.Tokens(), func(token *logv1.Token) bool {
		isInUse := token.Hash == call.Credential.Token && token.Deadline >= state.Meta().LoggedTime
		return isInUse && nanos(token.ExpireTime) < call.WallTime
	})
}

// checkAdmission checks that the gate admits a call exactly if its caller has the role.
func (ck *apiChecker) checkAdmission(call *frontend.Call) {
	isAnonymous := call.Credential.Key == "" && call.Credential.Token == ""
	missesRevocations := call.Status.Removed && !call.Status.Leading
	_, isRecovery := call.Request.(*blixardv1.SetUserRoleRequest)
	canDecide := !isAnonymous && !call.Gate.HasFailed && call.Gate.State != nil

	switch {
	case !canDecide, missesRevocations && !isRecovery:
		if call.IsAdmitted {
			ck.fail(OnlyMembers, call, "the gate admits a caller that it can't verify")
		}
	case call.IsAdmitted:
		if !mayCall(call) {
			ck.fail(WithinRights, call, fmt.Sprint("the gate admits a caller with ", principalOf(call).Role))
		}
	case mayCall(call):
		ck.fail(RightsGranted, call, fmt.Sprint("the gate refuses a caller with ", principalOf(call).Role))
	case !call.Gate.IsLinearizable:
		ck.fail(RightsGranted, call, "the gate refuses a caller by a state that may lack its role")
	}
}

// checkRecentRights checks that the copy of the state by which a gate decides has each revocation that its server has applied.
func (ck *apiChecker) checkRecentRights(server *world.Machine, state *cluster.State) {
	recent := server.Daemon.Loop.Recent()
	if recent == nil {
		return
	}

	check := func(credential *logv1.Credential) {
		if was := recent.Principal(credential); was.Role > state.Principal(credential).Role {
			ck.FailRun(WithinRights, "at revision %d, the gate of %s still gives %s %v", state.Revision(), server.Name, was.Name, was.Role)
		}
	}
	for _, user := range recent.Users() {
		check(&logv1.Credential{Key: user.Key})
	}
	for node := range recent.Servers {
		check(&logv1.Credential{Key: node.Key})
	}
	for _, token := range recent.Tokens() {
		if token.Deadline > state.Meta().LoggedTime {
			check(&logv1.Credential{Token: token.Hash})
		}
	}
}

func isOfProject(resource any) bool {
	owned, ok := resource.(interface{ GetProject() string })
	return ok && owned.GetProject() != ""
}

// selectable returns the records that the labels of a request may select. Only admins read the labels of projects.
func selectable(call *frontend.Call, records []proto.Message) []proto.Message {
	request, ok := call.Request.(interface{ GetLabels() map[string]string })
	if !ok || len(request.GetLabels()) == 0 || principalOf(call).Role == adminRole {
		return records
	}
	return slices.DeleteFunc(records, func(stored proto.Message) bool { return isOfProject(stored) })
}

// hiddenText replaces a text that the caller may not read.
const hiddenText = "(hidden)"

// hidesVariables reports whether a role must not read the variables of a resource (docs/spec/security.md).
func hidesVariables(role logv1.Role, resource any) bool {
	switch resource.(type) {
	case *logv1.Pins, *blixardv1.Pins: // only admins may change them
		return role < adminRole
	}

	if isOfProject(resource) {
		return role < adminRole
	}
	if spec, ok := resource.(*blixardv1.VMSpec); ok && reachesHost(spec) {
		return role < adminRole
	}
	return role < logv1.Role_ROLE_EDITOR
}

// isShownGuarded reports whether a resource in the answer to an editor belongs to a guarded VM. If the gate could not read
// the state, each VM counts as guarded. Blixard's own rule decides only where just an earlier spec of the VM was privileged.
func isShownGuarded(call *frontend.Call, resource any) bool {
	if principalOf(call).Role != logv1.Role_ROLE_EDITOR {
		return false
	}

	state := call.Guards.State
	judge := func(project, vm string, spec *blixardv1.VMSpec, isOwner func(*logv1.VM) bool) bool {
		if state == nil {
			return call.Guards.HasFailed
		}
		reach := hostReach{Records: newest.RecordsOf(state)}
		reach.addVMs(isOwner)
		return reach.guards(project, vm, spec) || reach.certain || (reach.possible && access.IsShownGuarded(state, resource))
	}

	switch r := resource.(type) {
	case *blixardv1.VM:
		name, _ := bootspec.SplitName(r.Name)
		return judge(r.Project, name, r.EffectiveSpec, func(vm *logv1.VM) bool { return vm.Name == name })
	case *blixardv1.Snapshot:
		return judge(r.Project, r.Spec.GetVm(), r.Spec.GetVmSpec(), func(vm *logv1.VM) bool { return vm.Uid == r.Spec.GetVmUid() })
	case *blixardv1.ListVMGenerationsResponse:
		details := call.Handler.VMDetails
		if state == nil || state.Revision() != details.Revision {
			return details.IsGuarded // the networks and settings of that revision are unknown
		}
		reach := hostReach{Records: newest.RecordsOf(state)}
		return reach.reachesNow(details.VM) || (reach.hasReached(details.VM) && details.IsGuarded)
	}
	return false
}

// findLeak describes a variable or a command in an answer that its caller may not read, or returns "".
func findLeak(call *frontend.Call) string {
	role := principalOf(call).Role
	if call.Answer == nil || role == adminRole {
		return ""
	}

	_, isOfVM := call.Answer.(*blixardv1.ListVMGenerationsResponse)
	return findPrivateValue(call, call.Answer.ProtoReflect(), role, isOfVM && hidesVariables(role, call.Handler.VMDetails.VM))
}

func findPrivateValue(call *frontend.Call, message protoreflect.Message, role logv1.Role, isHidden bool) (leak string) {
	isHidden = isHidden || hidesVariables(role, message.Interface()) || isShownGuarded(call, message.Interface())
	if isHidden {
		for _, value := range privateValues(message.Interface()) {
			if value != "" && value != hiddenText {
				return fmt.Sprintf("%v reads the value %q of a %s", role, value, message.Descriptor().Name())
			}
		}
	}

	for field, value := range message.Range { // any order: max chooses
		switch {
		case field.Message() == nil || field.IsMap():
		case field.IsList():
			for i := range value.List().Len() {
				leak = max(leak, findPrivateValue(call, value.List().Get(i).Message(), role, isHidden))
			}
		default:
			leak = max(leak, findPrivateValue(call, value.Message(), role, isHidden))
		}
	}
	return leak
}

// privateValues returns the texts of a message that users pass to a program, to Nix or to a health check, and so may have a password.
func privateValues(message proto.Message) []string {
	switch m := message.(type) {
	case *blixardv1.ContainerImage:
		return slices.Concat(world.SortedValues(m.Env), m.Entrypoint, m.Args)
	case *blixardv1.ContainerConfig:
		return slices.Concat(world.SortedValues(m.Env), m.Entrypoint, m.Command, []string{m.WorkingDir})
	case *blixardv1.Program:
		return slices.Concat(world.SortedValues(m.Env), m.Argv)
	case *blixardv1.Process:
		return slices.Concat(world.SortedValues(m.Env), m.Argv)
	case *blixardv1.BootImage:
		return []string{m.Cmdline}
	case *blixardv1.Pins:
		return []string{m.Nixpkgs, m.FlakeParts, m.Microvm, m.Modules}
	case *blixardv1.CommandProbe:
		return m.Argv
	case *blixardv1.HTTPProbe:
		return []string{m.Path}
	case interface{ GetEnv() map[string]string }:
		return world.SortedValues(m.GetEnv())
	}
	return nil
}
