package backup

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The kinds that only a Gap has.
const (
	KindSnapshot Kind = "snapshot"
	KindHost     Kind = "host"
)

// GapReason is why no backup has some data.
type GapReason string

// The reasons of gaps. A comment describes Gap.Detail, which is otherwise empty.
const (
	OptedOut       GapReason = "OptedOut"
	WriterOptedOut GapReason = "WriterOptedOut" // the name of the VM
	Temporary      GapReason = "Temporary"
	HostPath       GapReason = "HostPath" // the path of the share or the disk
	Device         GapReason = "Device"   // its kind or address
	SystemOptedOut GapReason = "SystemOptedOut"
	Snapshot       GapReason = "Snapshot"
	OrphanedDisk   GapReason = "OrphanedDisk" // its name or uid
)

// Gap describes data that no backup has.
type Gap struct {
	Reason GapReason
	// Kind and Name identify the VM, the volume, the snapshot or the host.
	Kind   Kind
	Name   string
	Detail string
}

// String returns a phrase that names the data, for a list of what is not covered.
func (g Gap) String() string {
	thing := describe(g.Kind, g.Name)
	switch g.Reason {
	case OptedOut:
		return thing + ", whose backups are off"
	case WriterOptedOut:
		return fmt.Sprintf("%s, because the backups of its VM %s are off", thing, g.Detail)
	case Temporary:
		return thing + ", which is deleted at its end"
	case HostPath:
		return fmt.Sprintf("the path %q that %s uses on its host", g.Detail, thing)
	case Device:
		return fmt.Sprintf("the device %s of %s", g.Detail, thing)
	case SystemOptedOut:
		return "the built system of " + thing + ", whose backup_system is off"
	case OrphanedDisk:
		return fmt.Sprintf("the orphaned disk %q on %s", g.Detail, thing)
	}
	return thing
}

// Coverage returns what the backups have, and which data they lack. The subjects are the VMs by name, the other volumes
// by name, and the cluster. If backups are not enabled, the result shows what they would cover.
func Coverage(s State) (subjects []Subject, gaps []Gap) {
	s.VMs("", func(vm *logv1.VM) bool {
		var paths vmspec.BackupPaths
		if _, isSaved := subjectOfVM(s, vm); isSaved {
			paths = PathsOf(s, vm)
		}
		isSavedShare := func(gap Gap) bool { return gap.Reason == HostPath && paths.Saves(gap.Detail) }
		gaps = append(gaps, slices.DeleteFunc(gapsOfVM(vm), isSavedShare)...)
		return true
	})
	for volume := range s.Volumes {
		gaps = append(gaps, gapsOfVolume(s, volume)...)
	}
	for snapshot := range s.Snapshots {
		gaps = append(gaps, Gap{Reason: Snapshot, Kind: KindSnapshot, Name: snapshot.Name})
	}
	for node := range s.Nodes {
		for _, disk := range node.Host.GetOrphanVolumes() {
			gaps = append(gaps, Gap{Reason: OrphanedDisk, Kind: KindHost, Name: node.Name, Detail: cmp.Or(disk.Name, disk.Uid)})
		}
	}

	cluster, _ := SubjectOf(s, ClusterUID)
	return append(dataSubjects(s), cluster), gaps
}

// HasSystem reports whether the backups of a VM with a spec contain a system that Nix has built.
func HasSystem(spec *blixardv1.VMSpec) bool {
	hasOptedOut := spec.BackupSystem != nil && !*spec.BackupSystem
	return vmspec.NixBuilt(spec) && !hasOptedOut
}

func gapsOfVM(vm *logv1.VM) (gaps []Gap) {
	if vm.Deleting {
		return nil
	}
	add := func(reason GapReason, detail string) {
		gaps = append(gaps, Gap{Reason: reason, Kind: KindVM, Name: vm.Name, Detail: detail})
	}

	if vm.Spec.Backup == calendar.Off {
		add(OptedOut, "")
	}
	if isTemporary(vm) {
		add(Temporary, "")
	}

	if vmspec.NixBuilt(vm.Spec) && !HasSystem(vm.Spec) {
		add(SystemOptedOut, "")
	}

	paths := vmspec.DataPaths(vm.Spec, vm.Runner)
	slices.Sort(paths)
	for _, path := range slices.Compact(paths) {
		add(HostPath, path)
	}

	for _, device := range vm.Spec.Devices {
		add(Device, device.Kind)
	}
	for _, address := range vm.Spec.GetFlake().GetConfig().GetPciDevices() {
		add(Device, address)
	}
	return gaps
}

func gapsOfVolume(s State, volume *logv1.ClusterVolume) []Gap {
	// The gap of a VM stands for its own disks.
	if volume.Owner != "" || !hasLastingData(s, volume) {
		return nil
	}
	if volume.Spec.Backup == calendar.Off {
		return []Gap{{Reason: OptedOut, Kind: KindVolume, Name: volume.Name}}
	}

	writer := writerOf(s, volume)
	if _, isOn := scheduleOf(s, writer, volume); !isOn {
		return []Gap{{Reason: WriterOptedOut, Kind: KindVolume, Name: volume.Name, Detail: writer.GetName()}}
	}
	return nil
}
