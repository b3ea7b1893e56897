package cluster

import (
	"fmt"
	"iter"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// All records that a State returns are shared, and must not be modified.

// Revision returns the index of the last applied entry.
func (s *State) Revision() uint64 { return s.meta.GetApplied() }

// Meta returns the cluster-wide record.
func (s *State) Meta() *logv1.Meta { return s.meta }

// Settings returns the cluster's settings, or nil before Init.
func (s *State) Settings() *logv1.Settings { return s.meta.GetSettings() }

// VM returns a VM by its name, or nil.
func (s *State) VM(name string) *logv1.VM { return getRecord[*logv1.VM](s, vmKey(name)) }

// WithDerivedStatus returns a VM as clients should see it. If the host does not respond, the last status may be
// outdated, so an active VM is shown as unreachable.
func (s *State) WithDerivedStatus(vm *logv1.VM) *logv1.VM {
	conflicts := append(s.addresses.Conflicts(vm), s.portsAtOldAddresses(vm)...)
	if len(conflicts) > 0 {
		vm = copyVM(vm)
		vm.PortConflicts = conflicts
	}

	host := s.Node(vm.GetPlacement().GetNodeId())
	if host.GetHost() == nil {
		return s.showSetAside(vm)
	}

	if s.isShownSuspended(vm, host) {
		return s.showSuspended(vm, host)
	}

	if !isUnresponsive(host) {
		return showDiskHang(vm, host)
	}

	// A host whose lease has lapsed is suspect, but its reports still arrive.
	if host.Host.Lapsed {
		return showDiskHang(showReplicasDown(vm), host)
	}

	whyRefused := s.Refused(host)
	if host.Host.Shutdown.GetComplete() && whyRefused == "" {
		return showHostShutdown(vm)
	}
	return s.showUnreachable(vm, host, whyRefused)
}

// showReplicasDown takes the replicas in a VM out of service, because a suspect host gets connections only as a last resort.
func showReplicasDown(vm *logv1.VM) *logv1.VM {
	shown := func(reported logv1.ReplicaState) logv1.ReplicaState {
		if reported < logv1.ReplicaState_REPLICA_STATE_PORTLESS { // it is not in service anyway, and may be starting
			return reported
		}
		return logv1.ReplicaState_REPLICA_STATE_DOWN
	}

	vm = clone(vm)
	vm.Status.Replica = shown(vm.Status.Replica)
	for _, container := range vm.Status.Containers {
		container.Replica = shown(container.Replica)
	}
	return vm
}

// showHostShutdown is WithDerivedStatus for a VM whose host has shut down. The last report is still true, unless a start was requested after it.
func showHostShutdown(vm *logv1.VM) *logv1.VM {
	status := vm.GetStatus()
	if status.GetPhase() != logv1.Phase_PHASE_PENDING || vocab.ReasonOf(status) == vocab.HostShutdown {
		return vm
	}

	vm = clone(vm)
	vm.Status.Reason = string(vocab.HostShutdown)
	vm.Status.Message = text.NodeShutDown.With()
	return vm
}

// showUnreachable is WithDerivedStatus for a VM whose host does not respond, or gets no lease for the reason whyRefused.
func (s *State) showUnreachable(vm *logv1.VM, host *logv1.Node, whyRefused string) *logv1.VM {
	if record.HasEnded(vm) {
		return vm
	}

	// A stored status that is unreachable already lacks only a refusal of the host.
	lastPhase := vm.GetStatus().GetPhase()
	if lastPhase == logv1.Phase_PHASE_UNREACHABLE && whyRefused == "" {
		return vm
	}

	maySuspend := s.maySuspend(vm, host)
	vm = clone(vm)
	status := vm.Status
	switch {
	case vm.Deleting:
		status.Message = s.describeDeletion(vm)
	case whyRefused != "":
		status.Phase = logv1.Phase_PHASE_UNREACHABLE
		status.Reason = string(vocab.HostRefused)
		status.Message = fmt.Sprintf("the host %s responds, but gets no lease: %s", host.Name, whyRefused)
	default:
		status.Phase = logv1.Phase_PHASE_UNREACHABLE
		status.Reason = string(vocab.HostSilent)
		status.Message = fmt.Sprintf("the host %s has not responded%s; the last known state was %s",
			host.Name, record.DescribeSilence(host), record.DescribePhase(lastPhase))
		if maySuspend {
			status.Message += "; " + describeLeaseEnd(vm, host)
		}
	}
	return vm
}

// VMDetails is the result of reading a single VM. The records are shared, and must not be modified.
type VMDetails struct {
	// Revision is the state's revision at the time of the read.
	Revision uint64
	VM       *logv1.VM   // as returned by WithDerivedStatus; nil if not found
	Node     *logv1.Node // the VM's host, or nil
	History  []*logv1.Generation
	// Project is the result of access.ProjectOfVM.
	Project string
	// IsGuarded is the result of access.IsGuarded.
	IsGuarded bool
}

// VMDetails reads a single VM. Unlike ReadOnlyCopy, it causes no copy-on-write work for later entries.
func (s *State) VMDetails(name string) *VMDetails {
	one := &VMDetails{Revision: s.Revision()}
	if vm := s.VM(name); vm != nil {
		one.VM = s.WithDerivedStatus(vm)
		one.History = s.History(name)
		one.Project = access.ProjectOfVM(s, vm)
		one.IsGuarded = access.IsGuarded(s, vm)
		one.Node = s.Node(vm.GetPlacement().GetNodeId())
	}
	return one
}

// isUnresponsive reports whether a host is suspect or has no active epoch.
func isUnresponsive(n *logv1.Node) bool {
	return n.Host.GetSuspect() || n.Host.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE
}

// VMByUID returns a VM by its uid, or nil.
func (s *State) VMByUID(uid string) *logv1.VM {
	name, ok := s.idx.VMByUID.Get(uidKey(uid))
	if !ok {
		return nil
	}
	return s.VM(name)
}

// VMs calls f for every VM whose name comes after the given one, in order,
// until f returns false.
func (s *State) VMs(after string, f func(*logv1.VM) bool) {
	ascendRecords(s, vmPrefix, after, f)
}

// Find yields the records of type M that have all terms, and whose name comes after the given one, by ascending name.
// The name of an image is its digest. At least one term is required.
func Find[M proto.Message](s *State, after string, terms ...index.SearchTerm) iter.Seq[M] {
	return func(yield func(M) bool) {
		keys := index.Find[M](&s.catalog, after, terms...)
		keys(func(key string) bool { return yield(getRecord[M](s, key)) })
	}
}

// NodesAfter yields the nodes with a higher id than the given one, by ascending id.
func (s *State) NodesAfter(id uint64) iter.Seq[*logv1.Node] {
	return func(yield func(*logv1.Node) bool) { ascendRecords(s, nodePrefix, sortKey(id), yield) }
}

// Node returns a node by its id, or nil.
func (s *State) Node(id uint64) *logv1.Node {
	n, _ := s.idx.NodeByID.Get(id)
	return n
}

// NodeByName returns a node by its name, or nil.
func (s *State) NodeByName(name string) *logv1.Node {
	id, ok := s.idx.NodeByName.Get(name)
	if !ok {
		return nil
	}
	return s.Node(id)
}

// Nodes calls f for every node by ascending id until f returns false.
func (s *State) Nodes(f func(*logv1.Node) bool) { ascendRecords(s, nodePrefix, "", f) }

// Servers calls f for every server, whatever its place in the Raft
// configuration, by ascending id until f returns false.
func (s *State) Servers(f func(*logv1.Node) bool) {
	s.idx.Servers.Scan(func(id uint64, _ struct{}) bool { return f(s.Node(id)) })
}

// ServersVersion returns a number that changes with the set of servers, or a server's role, name or
// address.
func (s *State) ServersVersion() uint64 { return s.serversVersion }

// Artifact returns an artifact's record by its digest, or nil.
func (s *State) Artifact(digest string) *logv1.ArtifactRecord {
	return getRecord[*logv1.ArtifactRecord](s, artifactKey(digest))
}

// Artifacts calls f for every artifact by ascending digest until f returns false.
func (s *State) Artifacts(f func(*logv1.ArtifactRecord) bool) {
	ascendRecords(s, artifactPrefix, "", f)
}

// Events calls f for the kept events after an index, oldest first.
func (s *State) Events(after uint64, f func(*logv1.Event) bool) {
	const lastEventNumber = "\xff\xff" // see eventKey
	ascendRecords(s, eventPrefix, sortKey(after)+lastEventNumber, f)
}

// Placed calls f for every VM that a host may be running, by ascending uid.
func (s *State) Placed(node uint64, f func(*logv1.VM) bool) {
	prefix := sortKey(node)
	s.idx.PlacedVMs.Ascend(prefix, func(key string, _ struct{}) bool {
		uid, isOnNode := strings.CutPrefix(key, prefix)
		return isOnNode && f(s.VMByUID(uid))
	})
}

// placedOn returns the VMs of Placed as a list, so the caller can change the state while iterating.
func (s *State) placedOn(node uint64) (list []*logv1.VM) {
	s.Placed(node, func(vm *logv1.VM) bool {
		list = append(list, vm)
		return true
	})
	return list
}
