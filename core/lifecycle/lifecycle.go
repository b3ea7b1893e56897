package lifecycle

import (
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

type state string

const (
	// invalid is the state of a record that has none. No transition leads to it.
	invalid state = "without a state"

	// Of a volume.
	noVolume state = "new"
	pending  state = "pending"
	created  state = "created"
	locating state = "locating"
	deleting state = "deleting"

	// Its role.
	noRole   state = "unnamed"
	staged   state = "staged"
	current  state = "current"
	replaced state = "replaced"

	// Of a file.
	noFile    state = "absent"
	unclaimed state = "unclaimed" // the volume has no host yet
	writer    state = "the writer"
	arriving  state = "arriving"
	oldCopy   state = "old"
	planned   state = "planned"
	outOfSync state = "out of sync"
	inSync    state = "in sync"
	removing  state = "removing"
)

// transitions has the states that may follow each state.
var transitions = map[state][]state{
	noVolume: {pending},
	pending:  {created, locating, deleting},
	created:  {locating, deleting},
	locating: {created, deleting},
	deleting: {},

	noRole:   {staged, current},
	staged:   {current},
	current:  {replaced},
	replaced: {},

	noFile:    {arriving, planned},
	unclaimed: {writer, outOfSync},                    // a restored cluster finds mirrors too
	writer:    {oldCopy, inSync, outOfSync, removing}, // one plan can replace a failed writer, and give it up
	arriving:  {writer, removing},
	oldCopy:   {removing},
	planned:   {outOfSync, removing},
	outOfSync: {inSync, writer, removing}, // it becomes the writer only if an operator accepts the loss
	inSync:    {outOfSync, writer, removing},
	removing:  {},
}

// Check returns an error if one write must not change a volume from old to next. old is nil for a new volume.
func Check(old, next *logv1.ClusterVolume) error {
	for _, aspect := range []func(*logv1.ClusterVolume) state{stateOf, roleOf} {
		if !isAllowed(aspect(old), aspect(next)) {
			return fmt.Errorf("the volume %s is %s, and would be %s", next.Name, aspect(old), aspect(next))
		}
	}

	for _, host := range Hosts(next) {
		from, oldID := fileOn(old, host)
		to, id := fileOn(next, host)
		if from != unclaimed && oldID != id { // the earlier file has lost its record
			from = noFile
		}
		if !isAllowed(from, to) {
			return fmt.Errorf("the file of the volume %s on node %d is %s, and would be %s", next.Name, host, from, to)
		}
	}
	return nil
}

func isAllowed(from, to state) bool { return from == to || slices.Contains(transitions[from], to) }

// Hosts returns the hosts that have a file of a volume, the writer's first. The volume may be nil.
func Hosts(volume *logv1.ClusterVolume) (hosts []uint64) {
	if volume.GetNodeId() != 0 {
		hosts = append(hosts, volume.NodeId)
	}
	for _, other := range volume.GetCopies() {
		hosts = append(hosts, other.NodeId)
	}
	return hosts
}

func stateOf(volume *logv1.ClusterVolume) state {
	switch {
	case volume == nil:
		return noVolume
	case volume.GetPending() != nil:
		return pending
	case volume.IsCreated():
		return created
	case volume.GetLocating() != nil:
		return locating
	case volume.IsDeleting():
		return deleting
	}
	return invalid
}

func roleOf(volume *logv1.ClusterVolume) state {
	switch {
	case volume == nil:
		return noRole
	case volume.IsStaged():
		return staged
	case volume.IsReplaced():
		return replaced
	}
	return current
}

// fileOn returns the state and the copy id of the file that a host has of a volume, which may be nil.
func fileOn(volume *logv1.ClusterVolume, host uint64) (state, uint64) {
	for _, other := range volume.GetCopies() {
		if other.NodeId == host {
			return stateOfCopy(other), other.CopyId
		}
	}

	switch {
	case volume.GetNodeId() == host:
		return writer, volume.CopyId
	case volume.GetNodeId() == 0 && !volume.IsDeleting():
		return unclaimed, 0
	}
	return noFile, 0
}

func stateOfCopy(c *logv1.VolumeCopy) state {
	switch {
	case c.IsArriving():
		return arriving
	case c.IsOld():
		return oldCopy
	case c.IsRemoving():
		return removing
	}

	switch c.GetMirror().GetState() {
	case logv1.MirrorState_MIRROR_STATE_PLANNED:
		return planned
	case logv1.MirrorState_MIRROR_STATE_OUT_OF_SYNC:
		return outOfSync
	case logv1.MirrorState_MIRROR_STATE_IN_SYNC:
		return inSync
	}
	return invalid
}
