package backup

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/backup/calendar"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Kind is the kind of a Subject, or of the thing that has a Gap.
type Kind string

// The kinds of subjects.
const (
	KindVM      Kind = "vm"
	KindVolume  Kind = "volume"
	KindCluster Kind = "cluster"
	KindPruning Kind = "pruning"
)

// The uids of the subjects that exist only once. No VM or volume has such a uid.
const (
	ClusterUID = "cluster"
	PruningUID = "pruning"
)

// Subject is what one backup saves, or the pruning.
type Subject struct {
	Kind Kind
	// Name is that of the VM or the volume, and otherwise empty.
	Name string
	UID  string
	// VM is the VM itself, or the one that writes the volume, or nil.
	VM *logv1.VM
	// Volumes are saved at one moment. The list of a VM lacks the volumes that the VM only reads, that have no data yet,
	// or that have another schedule or none.
	Volumes  []*logv1.ClusterVolume
	Schedule calendar.Schedule
}

// String returns a phrase such as "the VM db".
func (s Subject) String() string { return describe(s.Kind, s.Name) }

func describe(kind Kind, name string) string {
	switch kind {
	case KindVM:
		return "the VM " + name
	case KindCluster:
		return "the cluster's state"
	case KindPruning:
		return "the pruning of old backups"
	}
	return "the " + string(kind) + " " + name
}

// VolumeUIDs returns the uids of Volumes.
func (s Subject) VolumeUIDs() (uids []string) {
	for _, volume := range s.Volumes {
		uids = append(uids, volume.Uid)
	}
	return uids
}

// SubjectOf returns the subject whose backups have the VM or the volume with a uid, and reports whether there is one.
// It also accepts ClusterUID and PruningUID.
func SubjectOf(s State, uid string) (Subject, bool) {
	if vm := s.VMByUID(uid); vm != nil {
		return subjectOfVM(s, vm)
	}
	if volume := s.VolumeByUID(uid); volume != nil {
		return subjectOfVolume(s, volume)
	}

	schedule, _ := scheduleOf(s, nil, nil)
	switch uid {
	case ClusterUID:
		return Subject{Kind: KindCluster, UID: uid, Schedule: schedule}, true
	case PruningUID:
		return Subject{Kind: KindPruning, UID: uid, Schedule: schedule}, true
	}
	return Subject{}, false
}

// dataSubjects returns the VMs by name, and then the volumes that are saved separately.
func dataSubjects(s State) (subjects []Subject) {
	s.VMs("", func(vm *logv1.VM) bool {
		if subject, ok := subjectOfVM(s, vm); ok {
			subjects = append(subjects, subject)
		}
		return true
	})

	for volume := range s.Volumes {
		if subject, ok := subjectOfVolume(s, volume); ok && subject.Kind == KindVolume {
			subjects = append(subjects, subject)
		}
	}
	return subjects
}

// finalSubjects returns the cluster and the pruning, which end each round in this order.
func finalSubjects(s State) []Subject {
	cluster, _ := SubjectOf(s, ClusterUID)
	pruning, _ := SubjectOf(s, PruningUID)
	return []Subject{cluster, pruning}
}

func allSubjects(s State) []Subject { return append(dataSubjects(s), finalSubjects(s)...) }

func subjectOfVM(s State, vm *logv1.VM) (Subject, bool) {
	schedule, isOn := scheduleOf(s, vm, nil)
	if !isOn || vm.Deleting || isTemporary(vm) {
		return Subject{}, false
	}

	subject := Subject{Kind: KindVM, Name: vm.Name, UID: vm.Uid, VM: vm, Schedule: schedule}
	for _, hold := range vm.Volumes {
		volume := s.VolumeByUID(hold.Uid)
		isWrittenBySpec := !hold.ReadOnly && !hold.Leaving
		if !isWrittenBySpec || !hasData(volume) {
			continue
		}
		if own, isOn := scheduleOf(s, vm, volume); isOn && own == schedule {
			subject.Volumes = append(subject.Volumes, volume)
		}
	}
	return subject, true
}

func subjectOfVolume(s State, volume *logv1.ClusterVolume) (Subject, bool) {
	writer := writerOf(s, volume)
	if writer != nil {
		if subject, ok := subjectOfVM(s, writer); ok && slices.Contains(subject.VolumeUIDs(), volume.Uid) {
			return subject, true
		}
	}

	schedule, isOn := scheduleOf(s, writer, volume)
	if !isOn || !hasLastingData(s, volume) {
		return Subject{}, false
	}
	volumes := []*logv1.ClusterVolume{volume}
	return Subject{Kind: KindVolume, Name: volume.Name, UID: volume.Uid, VM: writer, Volumes: volumes, Schedule: schedule}, true
}

// Covers reports whether backups are made of a volume while a VM writes it. The volume need not have data yet.
func Covers(s State, vm *logv1.VM, volume *logv1.ClusterVolume) bool {
	endsWithVM := volume.Owner != "" && isTemporary(vm)
	if !IsEnabled(s) || endsWithVM {
		return false
	}
	_, hasSchedule := scheduleOf(s, vm, volume)
	return hasSchedule
}

// scheduleOf returns the schedule of a volume that a VM writes, and reports whether it has one. Both may be nil.
func scheduleOf(s State, vm *logv1.VM, volume *logv1.ClusterVolume) (calendar.Schedule, bool) {
	ofCluster := s.BackupConfig().GetSettings().GetSchedule()
	return calendar.Parse(cmp.Or(volume.GetSpec().GetBackup(), vm.GetSpec().GetBackup(), ofCluster, calendar.Default))
}

// writerOf returns the VM that owns or writes a volume, or nil.
func writerOf(s State, volume *logv1.ClusterVolume) *logv1.VM {
	if volume.Owner != "" {
		return s.VMByUID(volume.Owner)
	}
	for vm, readOnly := range s.VolumeUses(volume.Uid) {
		if !readOnly {
			return vm
		}
	}
	return nil
}

// isTemporary reports whether a VM is deleted at its end, and has not asked for backups. The VM may be nil.
func isTemporary(vm *logv1.VM) bool {
	return vm.GetSpec().GetDeleteAfterEnd() && vm.Spec.Backup == ""
}

// hasData reports whether a volume has data that its user has not given up. A lost volume counts, so that it is reported.
func hasData(volume *logv1.ClusterVolume) bool {
	if volume == nil || volume.IsDeleting() || volume.IsReplaced() {
		return false
	}
	return volume.IsCreated() || isUnrestored(volume)
}

// hasLastingData is hasData, except for a volume that ends with a session, or with a VM that is deleted soon.
func hasLastingData(s State, volume *logv1.ClusterVolume) bool {
	if !hasData(volume) || volume.IsStaged() {
		return false
	}
	if owner := s.VMByUID(volume.Owner); owner.GetDeleting() || isTemporary(owner) {
		return false
	}

	isVolume := func(item *logv1.SessionItem) bool { return item.Uid == volume.Uid }
	for session := range s.Sessions {
		if slices.ContainsFunc(session.Items, isVolume) {
			return false
		}
	}
	return true
}

func isUnrestored(volume *logv1.ClusterVolume) bool {
	return volume.GetLocating() != nil || volume.GetPending().GetPopulateFrom() != nil
}

// AwaitsRestore reports whether a subject must wait for the restore of the cluster. Its newest backup would
// otherwise be one without its data, and the pruning could remove a backup that is still needed.
func AwaitsRestore(s State, subject Subject) bool {
	if s.AwaitsConfirmation() {
		return true
	}
	if subject.Kind != KindPruning {
		return slices.ContainsFunc(subject.Volumes, isUnrestored)
	}

	// A restore of single volumes counts too. It reads without a lock, and the pruning rewrites the files of the repository.
	for volume := range s.Volumes {
		if !volume.IsDeleting() && isUnrestored(volume) {
			return true
		}
	}
	return isStaging(s)
}

// isStaging reports whether a restore that has not ended has a staged volume. Those that an ended one keeps have all their data.
func isStaging(s State) bool {
	isStaged := func(item *logv1.SessionItem) bool {
		volume := s.VolumeByUID(item.Uid)
		return volume.IsStaged() && !volume.IsDeleting()
	}
	for session := range s.Sessions {
		if !session.Ended && slices.ContainsFunc(session.Items, isStaged) {
			return true
		}
	}
	return false
}
