package record

import (
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// SameAssignment reports whether a host that has the assignment a would learn nothing from b.
//
// The replication of its own copies is left out, except for their roles. It changes with each checkpoint, and the host
// takes the newest version from its desired volumes.
func SameAssignment(host uint64, a, b *logv1.Assignment) bool {
	return proto.Equal(withoutReplication(host, a), withoutReplication(host, b))
}

func withoutReplication(host uint64, assignment *logv1.Assignment) *logv1.Assignment {
	for i, mount := range assignment.Volumes {
		replication := mount.Volume.GetReplication()
		if replication.GetRef().GetNodeId() != host {
			continue
		}

		mount = logv1.Shallow(mount)
		mount.Volume = logv1.Shallow(mount.Volume)
		mount.Volume.Replication = &logv1.DesiredReplication{Writer: replication.Writer}
		assignment = logv1.Shallow(assignment)
		assignment.Volumes[i] = mount
	}
	return assignment
}
