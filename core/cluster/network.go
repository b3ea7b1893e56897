package cluster

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// Package network decides on ranges, addresses and published ports, and carries them to the hosts.

// Network returns a network by its name, or nil.
func (s *State) Network(name string) *logv1.ClusterNetwork {
	return getRecord[*logv1.ClusterNetwork](s, networkKey(name))
}

// Networks calls f for every network by name until f returns false.
func (s *State) Networks(f func(*logv1.ClusterNetwork) bool) { ascendRecords(s, networkPrefix, "", f) }

// Addresses returns the owners of addresses and published ports. The caller must not update the index.
func (s *State) Addresses() *network.Index { return &s.addresses }

// NetworkView returns the parts of a state that ranges, addresses and ports must not collide with.
func (s *State) NetworkView() network.View {
	return network.View{ClusterID: record.OriginID(s.meta), Node: s.Node, Owners: &s.addresses}
}

func networkKey(name string) string { return networkPrefix + name }

func noNetwork(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NetworkNotFound, name)
}

func networkResponse(n *logv1.ClusterNetwork) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Network{Network: n}}
}

func (tx *tx) createNetwork(op *logv1.CreateNetworkOp) *logv1.Response {
	if tx.Network(op.Name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NetworkExists, op.Name)
	}
	if tx.IsTrial() && !op.Spec.GetInternal() {
		return tx.refuseInTrial(text.TrialRefusesNetwork)
	}

	view := tx.NetworkView()
	view.Founder = tx.cmd.GetInit().GetNode()
	spec, err := network.NewNetwork(op.Name, op.Spec, view)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	if err := tx.addresses.CheckHostPorts(spec.HostPorts); err != nil {
		return &logv1.Response{Error: err}
	}

	created := &logv1.ClusterNetwork{
		Name:       op.Name,
		Uid:        fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index),
		Project:    tx.cmd.GetProject(),
		Spec:       spec,
		CreateTime: tx.wallTime(),
	}
	tx.putRecord(networkKey(created.Name), created)
	tx.addSessionItem(&logv1.SessionItem{Network: created.Name, Uid: created.Uid})
	tx.addEvent(vocab.EventNetworkCreated, "", "", text.NetworkCreated.With(created.Name, cmp.Or(spec.Cidr, spec.Bridge)))
	return networkResponse(created)
}

func (tx *tx) allowHostPorts(op *logv1.AllowHostPortsOp) *logv1.Response {
	old := tx.Network(op.Name)
	if old == nil {
		return noNetwork(op.Name)
	}

	updated, err := network.AllowHostPorts(old, op)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	if !op.Remove {
		if err := tx.addresses.CheckHostPorts(op.Ports); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	tx.putRecord(networkKey(updated.Name), updated)

	ports := vmspec.FormatPorts(op.Ports...)
	if op.Remove {
		tx.addEvent(vocab.EventHostPortsClosed, "", "", text.HostPortsClosed.With(updated.Name, ports))
	} else {
		tx.addEvent(vocab.EventHostPortsAllowed, "", "", text.HostPortsAllowed.With(updated.Name, ports))
	}
	return networkResponse(updated)
}

func (tx *tx) deleteNetwork(op *logv1.DeleteNetworkOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	deleted := tx.Network(op.Name)
	exampleVM, userCount := tx.addresses.Users(op.Name)
	switch {
	case deleted == nil:
		return noNetwork(op.Name)
	case deleted.Name == vmspec.DefaultNetwork:
		return refuse(code, text.DefaultNetworkKept)
	case userCount > 0:
		return refuse(code, text.NetworkInUse, userCount, op.Name, exampleVM)
	}

	tx.deleteRecord(networkKey(op.Name))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_NETWORK, Uid: deleted.Uid, Name: deleted.Name})
	tx.addEvent(vocab.EventNetworkDeleted, "", "", text.NetworkDeleted.With(op.Name))
	return networkResponse(deleted)
}

// attachInterfaces gives the interfaces in the VM's spec their addresses, and checks its published ports. The caller
// must store the modified vm.
func (s *State) attachInterfaces(vm *logv1.VM, project string, caller *logv1.Credential) *logv1.Response {
	// Each new spec and each start of a stopped VM passes here.
	if refusal := s.checkTrialAllows(vm); refusal != nil {
		return refusal
	}

	rules := network.PortRules{
		Network:       s.Network,
		Node:          s.Node,
		ReachingHosts: Find[*logv1.ClusterNetwork](s, "", index.ReachesHosts),
		IsFloating:    func(address string) bool { return s.FloatingAddress(address).GetVerified() },
	}

	// Only an admin may publish a privileged port, or add a VM to a service whose replicas have such rights.
	stored := s.VM(vm.Name)
	if s.isRestricted(caller) {
		rules.Lowest = s.meta.Settings.GetUnprivilegedPortStart()
		if err := s.checkServiceJoins(vm, stored); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	var err *logv1.Error
	vm.Attachments, err = s.addresses.Attach(vm, s.Network)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	if err := s.addresses.CheckPorts(vm, stored, rules); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := s.addresses.CheckDomains(vm, project); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// NetworkTable returns the source of the table that all hosts get.
func (s *State) NetworkTable() network.TableSource {
	return network.TableSource{
		Meta:           s.meta,
		DefaultNetwork: s.Network(vmspec.DefaultNetwork).GetSpec(),
		Records:        s.networkRowsAfter,
		Removals:       s.networkRemovalsAfter,
	}
}

// networkRowsAfter yields the records whose rows in the table have changed after a revision, oldest first.
func (s *State) networkRowsAfter(revision uint64) iter.Seq[proto.Message] {
	return func(yield func(proto.Message) bool) {
		s.idx.TableRows.Ascend(sortKey(revision+1), func(_, key string) bool {
			return yield(getRecord[proto.Message](s, key))
		})
	}
}

// networkRemovalsAfter yields the tombstones of the resources that were deleted after a revision, oldest first.
func (s *State) networkRemovalsAfter(revision uint64) iter.Seq[*logv1.Removed] {
	return func(yield func(*logv1.Removed) bool) {
		ascendRecords(s, removedPrefix, sortKey(revision+1), yield)
	}
}

// recordHostNetwork stores a host's report in n, which the caller stores.
func (tx *tx) recordHostNetwork(n *logv1.Node, report *logv1.HostNetwork) {
	old := n.Host.Network
	n.Host.Network = network.CleanReport(n, report, tx.NetworkView())
	tx.sortAddresses(n)

	// WithDerivedStatus adds the conflicts to a VM. Storing the unchanged record advances its revision, so that watchers see them.
	for _, uid := range network.ChangedConflicts(old, n.Host.Network) {
		if vm := tx.VMByUID(uid); vm != nil {
			tx.putRecord(vmKey(vm.Name), copyVM(vm))
		}
	}
}

// sortAddresses decides which of the addresses that n has just reported count. The caller stores n.
func (tx *tx) sortAddresses(n *logv1.Node) {
	if found := network.SortAddresses(n, tx.HasOnly(n.Id)); len(found) > 0 {
		tx.addEvent(vocab.EventNodeAddressFound, "", n.Name, text.NodeAddressFound.With(n.Name, strings.Join(found, " ")))
	}
}

func (tx *tx) acceptAddresses(op *logv1.AcceptAddressesOp) *logv1.Response {
	old := tx.NodeByName(op.Name)
	if old == nil {
		return noNode(op.Name)
	}
	node, err := network.AcceptAddresses(old, op.Addresses)
	if err != nil {
		return &logv1.Response{Error: err}
	}

	isUnaccepted := func(address string) bool { return slices.Contains(node.UnacceptedAddresses, address) }
	accepted := slices.DeleteFunc(slices.Clone(old.UnacceptedAddresses), isUnaccepted)
	if len(accepted) == 0 {
		return nodeResponse(old)
	}

	mark.Reach("networks: an admin accepts a new address of a node")
	tx.putRecord(nodeKey(node.Id), node)
	tx.addEvent(vocab.EventNodeAddressAccepted, "", node.Name, text.NodeAddressAccepted.With(strings.Join(accepted, " ")))
	return nodeResponse(node)
}

// mayHaveRoot reports whether a host has root, or no host has reported that it lacks root.
func (s *State) mayHaveRoot() bool {
	withRoot := s.networkModes[logv1.NetworkMode_NETWORK_MODE_ROOT]
	withoutRoot := s.networkModes[logv1.NetworkMode_NETWORK_MODE_NONE] + s.networkModes[logv1.NetworkMode_NETWORK_MODE_ROOTLESS]
	return withRoot > 0 || withoutRoot == 0
}
