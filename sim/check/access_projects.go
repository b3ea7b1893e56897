package check

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file is the model of projects for the checker "access" (docs/spec/security.md#projects). It searches all records, and uses no index.

// ProjectIsKept is the promise about the field project.
const ProjectIsKept = "a resource gets and keeps its project"

// projectResource is a VM, a volume, a network, a secret or a snapshot.
type projectResource interface {
	proto.Message
	GetUid() string
	GetProject() string
}

// wrongProject returns what is wrong with the project of a stored record, or "". old and cmd may be nil.
func wrongProject(before newest.Records, old proto.Message, now projectResource, cmd *logv1.Command) string {
	want := ""
	if earlier, ok := old.(projectResource); ok && earlier.GetUid() == now.GetUid() {
		want = earlier.GetProject()
	} else if volume, _ := now.(*logv1.ClusterVolume); volume.GetOwner() == "" {
		cloned := before.Snapshot(cmd.GetCloneSnapshot().GetName())
		saved := before.VM(cmd.GetCreateSnapshot().GetVm())
		want = cmp.Or(cmd.GetProject(), cloned.GetProject(), saved.GetProject())
	}

	if want != "" && now.GetProject() != want {
		return fmt.Sprintf("has the project %q, want %q", now.GetProject(), want)
	}
	return ""
}

// checkProjects is checkRole for a caller who is not an admin, and whose role would allow the command outside of projects.
func checkProjects(before newest.Records, cmd *logv1.Command, err *logv1.Error) (promise, why string) {
	t := &trespass{Records: before}
	t.addCommand(cmd)

	isClosed := err.GetReason() == text.ProjectIsClosed.Name
	switch {
	case t.certain && !isClosed:
		return WithinRights, "concerns a project, and is not denied"
	case isClosed && !t.certain && !t.possible:
		return RightsGranted, fmt.Sprintf("concerns no project, and is denied with %q", err.Args)
	}
	return "", ""
}

// trespass collects whether a command certainly or possibly concerns a project.
type trespass struct {
	newest.Records
	certain, possible bool
}

func (t *trespass) must(holds bool) { t.certain = t.certain || holds }
func (t *trespass) may(holds bool)  { t.possible = t.possible || holds }

func (t *trespass) addCommand(cmd *logv1.Command) {
	t.must(cmd.Project != "")
	kind, name := record.SubjectOf(cmd)

	switch op := newest.OpOf(cmd).(type) {
	case *logv1.PauseOp, *logv1.MigrateVMOp, *logv1.CancelMigrationOp:
		return
	case *logv1.PowerOp:
		vm := t.VM(name)
		t.may(op.Run && vm.GetProject() == "" && t.isTaken(name, vm.GetSpec()))
		deletesVM := !op.Run && vm.GetSpec().GetDeleteAfterEnd()
		if !deletesVM && len(op.NewDisks) == 0 {
			return
		}
	case *logv1.CreateVMOp:
		t.must(t.isReservedName(op.Name) || t.isTaken(op.Name, op.Spec))
		t.may(t.mayShareUpload(op.Spec))
	case *logv1.UpdateVMOp: // a mask may leave parts of the spec out, and a VM keeps what it has
		vm := t.VM(name)
		t.must(vm != nil && !op.Merge && t.usesOwned(op.Spec))
		t.must(vm != nil && !op.Merge && t.isTaken(name, op.Spec) && !t.isTaken(name, vm.Spec))
		t.may(t.isTaken(name, op.Spec) || t.mayShareUpload(op.Spec))
		changesNames := len(op.Spec.GetInterfaces()) > 0 || op.Spec.GetService() != ""
		t.may(op.Merge && changesNames && t.anySpec(isAnySpec))
	case *logv1.CloneSnapshotOp:
		t.may(t.isTaken(op.Vm, cmp.Or(t.Snapshot(name).GetSpec(), &blixardv1.VMSpec{})))
	case *logv1.CreateSnapshotOp:
		t.addVM(t.VM(op.Vm))
	case *logv1.CreateVolumeOp:
		t.must(t.isReservedName(op.Name))
	case *logv1.PutSecretOp:
		t.must(newest.Named[*logv1.Secret](t.Records, op.Name) == nil && t.isReservedName(op.Name))
		t.must(t.isClosedSecret(op.Name))
	case *logv1.DeleteSecretOp:
		t.must(t.isClosedSecret(op.Name))
	}
	t.addResource(kind, name)
}

func (t *trespass) addResource(kind logv1.Kind, name string) {
	withUID := func(uid string) *logv1.VM {
		return newest.Find(t.Records, func(vm *logv1.VM) bool { return vm.Uid == uid })
	}

	switch kind {
	case logv1.Kind_KIND_VM:
		t.addVM(t.VM(name))
	case logv1.Kind_KIND_VOLUME:
		t.must(t.isClosedVolume(name))
		t.addVM(withUID(t.Volume(name).GetOwner()))
	case logv1.Kind_KIND_SNAPSHOT:
		snapshot := t.Snapshot(name)
		t.must(snapshot.GetProject() != "")
		t.may(t.isTaken(snapshot.GetVm(), snapshot.GetSpec()) || t.mayShareUpload(snapshot.GetSpec()))
		t.addVM(withUID(snapshot.GetVmUid()))
	case logv1.Kind_KIND_IMAGE:
		t.may(t.anySpec(isAnySpec))
	}
}

// addVM adds a VM that a command changes. The VM may be nil.
func (t *trespass) addVM(vm *logv1.VM) {
	if vm == nil {
		return
	}
	t.must(vm.Project != "" || t.usesOwned(vm.Spec))
	t.may(t.isTaken(vm.Name, vm.Spec))
	for _, earlier := range t.History(vm.Name) {
		t.may(t.isTaken(vm.Name, earlier.Spec) || t.mayShareUpload(earlier.Spec))
	}
}

func isAnySpec(string, bootspec.Container) bool { return true }

// anySpec reports whether a container of a project's VM matches.
func (t *trespass) anySpec(matches func(vm string, container bootspec.Container) bool) bool {
	return newest.Any(t.Records, func(vm *logv1.VM) bool {
		return vm.Project != "" && slices.ContainsFunc(bootspec.Containers(vm.Spec), func(m bootspec.Container) bool { return matches(vm.Name, m) })
	})
}

func (t *trespass) isReservedName(name string) bool {
	project, _, hasPrefix := strings.Cut(strings.ReplaceAll(name, "_", "-"), "-") // no simulated project has either sign
	if !hasPrefix {
		return false
	}
	return newest.Any(t.Records, func(vm *logv1.VM) bool { return vm.Project == project }) ||
		newest.Any(t.Records, func(v *logv1.ClusterVolume) bool { return v.Project == project }) ||
		newest.Any(t.Records, func(n *logv1.ClusterNetwork) bool { return n.Project == project }) ||
		newest.Any(t.Records, func(s *logv1.Secret) bool { return s.Project == project })
}

func (t *trespass) isClosedSecret(name string) bool {
	return newest.Named[*logv1.Secret](t.Records, name).GetProject() != "" ||
		t.anySpec(func(_ string, m bootspec.Container) bool { return mountsSecret(m.Spec, name) })
}

func (t *trespass) isClosedVolume(name string) bool {
	isMount := func(mount *blixardv1.VolumeMount) bool { return mount.Volume == name }
	return t.Volume(name).GetProject() != "" ||
		t.anySpec(func(_ string, m bootspec.Container) bool { return slices.ContainsFunc(m.Spec.Volumes, isMount) })
}

// mayShareUpload reports whether any spec of a project has uploaded files, and there is a spec. Simulated users have few distinct files.
func (t *trespass) mayShareUpload(spec *blixardv1.VMSpec) bool {
	hasFiles := func(m bootspec.Container) bool {
		return len(m.Spec.GetBoot().GetProgram().GetFilePaths()) > 0 || len(bootspec.NixArtifacts(m.Spec)) > 0
	}
	hadFiles := func(g *logv1.Generation) bool { return slices.ContainsFunc(bootspec.Containers(g.Spec), hasFiles) }

	return spec != nil && newest.Any(t.Records, func(vm *logv1.VM) bool {
		return vm.Project != "" && (slices.ContainsFunc(bootspec.Containers(vm.Spec), hasFiles) || slices.ContainsFunc(t.History(vm.Name), hadFiles))
	})
}

// usesOwned reports whether a spec names a service, a volume, a secret or a network that has a project.
func (t *trespass) usesOwned(spec *blixardv1.VMSpec) (uses bool) {
	for _, container := range bootspec.Containers(spec) {
		uses = uses || strings.Index(container.Spec.GetService(), "/") > 0
		for _, mount := range container.Spec.GetVolumes() {
			uses = uses || t.Volume(mount.Volume).GetProject() != ""
		}
		for _, mount := range container.Spec.GetSecrets() {
			uses = uses || newest.Named[*logv1.Secret](t.Records, mount.Secret).GetProject() != ""
		}
		for _, nic := range container.Spec.GetInterfaces() {
			uses = uses || t.Network(nic.GetNetwork()).GetProject() != ""
		}
	}
	return uses
}

// isTaken reports whether a new VM with a name and a spec would use or take anything of a project. The spec may be nil.
func (t *trespass) isTaken(name string, spec *blixardv1.VMSpec) bool {
	isTaken := t.usesOwned(spec)
	for _, container := range bootspec.Containers(spec) {
		for _, mount := range container.Spec.GetVolumes() {
			isTaken = isTaken || t.isClosedVolume(mount.Volume)
		}
		for _, mount := range container.Spec.GetSecrets() {
			isTaken = isTaken || t.isClosedSecret(mount.Secret)
		}
		isTaken = isTaken || t.anySpec(func(vm string, other bootspec.Container) bool { return rivals(name, container, vm, other) })
	}
	return isTaken
}

// rivals reports whether a container of a request has a service, a port or a DNS name of a stored container.
func rivals(name string, container bootspec.Container, otherName string, other bootspec.Container) bool {
	if service := container.Spec.GetService(); service != "" && isOneOf(service, other.Spec.Service, otherName) {
		return true
	}

	interfaces := container.Spec.NetworkInterfaces()
	if len(container.Spec.GetInterfaces()) == 0 && container.PodEntry.GetNetworkOf() == "" {
		interfaces = []*blixardv1.Interface{{}}
	}
	for _, nic := range interfaces {
		for _, otherNIC := range other.Spec.NetworkInterfaces() {
			isOthersName := func(label string) bool { return slices.Contains(labelsAt(otherName, other, otherNIC), label) }
			isSameNetwork := cmp.Or(nic.GetNetwork(), "default") == otherNIC.GetNetwork()
			sharesName := isSameNetwork && slices.ContainsFunc(labelsAt(name, container, nic), isOthersName)
			if sharesName || shareHostPort(nic, otherNIC) {
				return true
			}
		}
	}
	return false
}

// labelsAt returns the DNS names that a container of a VM has at an interface.
func labelsAt(vm string, container bootspec.Container, nic *blixardv1.Interface) []string {
	labels := append([]string{strings.TrimPrefix(container.Name+"."+vm, ".")}, nic.Aliases...)
	if service := container.Spec.GetService(); service != "" {
		labels = append(labels, path.Base(service))
	}
	return labels
}

func shareHostPort(a, b *blixardv1.Interface) bool {
	const udp = blixardv1.Protocol_PROTOCOL_UDP
	for _, p := range a.Ports {
		for _, q := range b.Ports {
			overlaps := p.HostPort < q.HostPort+max(q.Count, 1) && q.HostPort < p.HostPort+max(p.Count, 1)
			if overlaps && (p.Protocol == udp) == (q.Protocol == udp) {
				return true
			}
		}
	}
	return false
}
