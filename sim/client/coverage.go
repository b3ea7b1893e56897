package client

import (
	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file records which fields of the log's commands a run has set.
//
// A field that no seed sets is not simulated. So a long soak lists each such field, unless this file
// has a reason for it.

// UsedFields are the fields of commands that had another value than their default in some
// entry of a log, by their full names: blixard.log.v1.PowerOp.restart.
type UsedFields map[protoreflect.FullName]bool

// AddMessage adds the fields that are set in m, and in its nested messages.
func (u UsedFields) AddMessage(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		u[f.FullName()] = true
		switch {
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				u.AddMessage(v.List().Get(i).Message())
			}
		default:
			u.AddMessage(v.Message())
		}
		return true
	})
}

// unusedReasons has the fields that no run sets, or all fields of a message, each with the
// reason.
var unusedReasons = map[protoreflect.FullName]string{
	"blixard.log.v1.Command.init":                   "it is in no log: a cluster begins with the state that it makes",
	"blixard.log.v1.InitOp":                         "as Command.init",
	"blixard.log.v1.Command.restore":                "as Command.init",
	"blixard.log.v1.RestoreOp":                      "as Command.init",
	"blixard.log.v1.TrialStart":                     "as Command.init",
	"blixard.log.v1.PortConflict.missing_address":   "it is derived, and never stored",
	"blixard.log.v1.Settings.dedupe_window_ms":      "drawn with the cluster: a checker assumes that it stays",
	"blixard.log.v1.Authority.evictions":            "the state fills it in",
	"blixard.log.v1.Eviction":                       "as Authority.evictions",
	"blixard.log.v1.Generation.spec_generation":     "a restore from a backup ignores it",
	"blixard.log.v1.Generation.create_time":         "as Generation.spec_generation",
	"blixard.log.v1.Generation.share_node_id":       "as Generation.spec_generation",
	"blixard.log.v1.PortConflict.node":              "the state fills it in, not a host",
	"blixard.log.v1.PortConflict.socket_inode":      "it is in no log: router.Client replaces it by the program before the report",
	"blixard.log.v1.SetAddressOp.machine_addresses": "only a server that is not a host has them, and each simulated server is one",
	"blixard.v1.MicrovmVolume.origin":               "importers set it, because it must agree with the imports and the VM's shares",
	"blixard.v1.MicrovmVolume.inner_shares":         "as MicrovmVolume.origin",
	"blixard.log.v1.CreateVMOp.reuse_originals":     "importers set it, because it must name a share of the VM",
	"blixard.log.v1.UpdateVMOp.reuse_originals":     "as CreateVMOp.reuse_originals",
	"blixard.log.v1.RollbackVMOp.reuse_originals":   "as CreateVMOp.reuse_originals",
	"blixard.log.v1.Runner.packages":                "Apply only stores it",
	"blixard.log.v1.Runner.locked":                  "Apply only stores it",
	"blixard.log.v1.BackupResult.read_bytes":        "Apply only stores it",
	"blixard.log.v1.BackupResult.stored_bytes":      "Apply only stores it",
	"blixard.log.v1.BackupResult.warning":           "Apply only stores it",
	"blixard.log.v1.BackupSummary":                  "Apply only stores it, and the inventory leaves most fields out",
	"blixard.log.v1.SavedVolume":                    "as BackupSummary",
	"blixard.log.v1.SavedSystem":                    "it is in no log: package backup removes it from each summary for the inventory",
	"blixard.log.v1.BackupActivity.read_bytes":      "Apply only stores it",
	"blixard.log.v1.BackupActivity.session":         "the state fills it in",
	"blixard.log.v1.Failure.time":                   "the state fills it in, not a host",
	"blixard.log.v1.ContainerStatus.change_time":    "as Failure.time",
	"google.protobuf.Timestamp":                     "as Failure.time",
	"blixard.log.v1.HostFacts.isolation":            "Apply only stores it",
	"blixard.log.v1.HostFacts.purges":               "the simulator's hosts have no trash",
	"blixard.log.v1.TrashPurge":                     "as HostFacts.purges",
	"blixard.log.v1.Isolation":                      "as HostFacts.isolation",
	"blixard.log.v1.Resources.growth_mib":           "the state fills it in, not a host",
	"blixard.log.v1.CopyLabel.log":                  "replica.ForReport removes it",
	"blixard.log.v1.CopyLabel.mark":                 "as CopyLabel.log",
	"blixard.log.v1.ActivityLog":                    "as CopyLabel.log",
	"blixard.log.v1.VolumeReport.write_time":        "Apply only stores it",
	"blixard.log.v1.HostNetwork.narrow_paths":       "Apply only stores it",
	"blixard.log.v1.NarrowPath":                     "as HostNetwork.narrow_paths",
	"blixard.log.v1.VolumeReport.arriving":          "a log has it only for what is left of a failed move on a host that the state has no copy on",
}

// Missing returns the fields of messages, and of their nested messages, that are not in u and have no
// reason for that. The order is that of the schema.
func (u UsedFields) Missing(messages ...protoreflect.MessageDescriptor) (names []protoreflect.FullName) {
	seen := map[protoreflect.FullName]bool{}
	for _, d := range messages {
		names = append(names, unusedIn(d, u, seen)...)
	}
	return names
}

func unusedIn(message protoreflect.MessageDescriptor, used UsedFields, seen map[protoreflect.FullName]bool) (unused []protoreflect.FullName) {
	if seen[message.FullName()] {
		return nil
	}
	seen[message.FullName()] = true

	fields := message.Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		hasReason := unusedReasons[field.FullName()] != "" || unusedReasons[message.FullName()] != ""
		if !used[field.FullName()] && !hasReason {
			unused = append(unused, field.FullName())
		}
		if nested := field.Message(); nested != nil && !field.IsMap() {
			unused = append(unused, unusedIn(nested, used, seen)...)
		}
	}
	return unused
}
