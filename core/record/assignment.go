package record

import (
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// SameDesiredState reports whether two assignments ask the same of a host. The other fields may change
// without a new revision, so a host that follows the deltas can have older values.
func SameDesiredState(a, b *logv1.Assignment) bool {
	a = desiredStateOf(a)
	b = desiredStateOf(b)
	if a.Restore == nil || b.Restore == nil { // the host itself reports the end of a revert
		a.Restore = nil
		b.Restore = nil
	}
	return logv1.Equal(a, b)
}

func desiredStateOf(assignment *logv1.Assignment) *logv1.Assignment {
	identity := &logv1.Assignment{Uid: assignment.Uid, Revision: assignment.Revision, Remove: assignment.Remove}
	if assignment.Remove {
		identity.UnlessRun = assignment.UnlessRun
		return identity
	}

	// The target of a migration gets the rest when it takes over.
	if migration := assignment.Migration; migration.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET {
		identity.Migration = &logv1.MigrationTask{Id: migration.Id, Send: migration.Send}
		return identity
	}

	desired := proto.CloneOf(assignment)
	if spec := desired.Spec; spec != nil { // only servers read these
		spec.Prebuild = 0
		spec.Backup = ""
		spec.OnHostLoss = 0
	}

	// The addresses of other nodes change.
	if desired.Migration != nil {
		desired.Migration.PeerAddress = ""
	}
	desired.RunnerAddresses = nil
	desired.Sources = nil

	// Volumes have revisions of their own, and the other fields follow from the host's reports.
	desired.Volumes = nil
	desired.ArrivingBoot = nil
	desired.Fallback = nil
	desired.Fresh = false
	desired.Pins = nil
	desired.Runner = nil
	return desired
}
