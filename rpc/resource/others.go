package resource

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Node converts a node of a state.
func Node(view *cluster.State, n *logv1.Node) *blixardv1.Node {
	out := &blixardv1.Node{
		Name: n.Name, Uid: cluster.UIDOf(n), Labels: placement.HostLabels(n), Annotations: n.GetTags().GetAnnotations(),
		Revision: n.Revision, CreateTime: n.CreateTime, Spec: &blixardv1.NodeSpec{Cordoned: n.Cordoned, Demoted: n.Demoted && cluster.IsServer(n)},
		Status: &blixardv1.NodeStatus{Phase: nodePhase(n), Address: n.Address, Server: n.Server != 0, Voter: n.Server == logv1.ServerState_SERVER_STATE_VOTER,
			Host: n.Host != nil, Message: text.Sentence(view.Unready(n)), Reason: string(nodeReason(n))},
	}
	if d := n.Drain; d != nil {
		out.Spec.Drain = &blixardv1.NodeDrain{Parallel: d.Parallel, StopLocal: d.StopLocal}
		out.Status.Drain = &blixardv1.NodeDrainStatus{StartTime: d.StartTime, MovedVms: d.Moved, Done: d.Done}
	}
	if cluster.IsServer(n) && view.Settings() != nil { // a host has no state
		out.Status.VoteMessage = view.Voting().Explain(n)
	}
	h := n.Host
	if h == nil {
		out.Status.UnreachableSince = n.Absence.GetTime()
		return out
	}
	st := out.Status
	f := h.GetFacts()
	st.Version, st.VmCount, st.Devices = f.GetVersion(), h.Instances, convertDevices(f.GetDevices())
	st.NetworkMode, st.TunnelPort = blixardv1.NetworkMode(h.Network.GetMode()), h.Network.GetPort()
	st.UnreachablePeers, st.CgroupControllers = unreachablePeers(view, n), f.GetIsolation().GetBounds()
	st.Capacity = convertResources(f.GetCapacity())
	if st.Capacity != nil {
		st.Allocated = convertResources(h.Allocated)
		if st.Allocated == nil {
			st.Allocated = &blixardv1.NodeResources{}
		}
	}
	if st.Phase == blixardv1.NodePhase_NODE_PHASE_UNREACHABLE || st.Phase == blixardv1.NodePhase_NODE_PHASE_LOST {
		st.UnreachableSince = h.SilentSince
	}
	for _, v := range f.GetHypervisors() {
		st.Hypervisors = append(st.Hypervisors, &blixardv1.NodeHypervisor{Hypervisor: v.Hypervisor, Version: v.Version, Kvm: v.Kvm})
	}
	return out
}

// nodeReason returns a one-word reason that refines the phase of a node.
func nodeReason(n *logv1.Node) vocab.NodeReason {
	switch h := n.Host; {
	case n.Lost:
		return vocab.NodeRemoved
	case h.GetRefusedBoot() != "", h.GetLapsed():
		return vocab.NodeNoLease
	case h.GetEpochState() == logv1.EpochState_EPOCH_STATE_OFF:
		return vocab.NodeMachineOff
	case h.GetShutdown().GetComplete():
		return vocab.NodeShutDown
	case h.GetShutdown() != nil:
		return vocab.NodeShuttingDown
	case h.GetFacts().GetDiskHangs():
		return vocab.NodeDiskHung
	case h.GetFacts().GetDiskShortage() != nil:
		return vocab.NodeDiskFull
	}
	return ""
}

func nodePhase(n *logv1.Node) blixardv1.NodePhase {
	switch h := n.Host; {
	case n.Lost:
		return blixardv1.NodePhase_NODE_PHASE_LOST
	case n.Server == logv1.ServerState_SERVER_STATE_LEAVING:
		return blixardv1.NodePhase_NODE_PHASE_LEAVING
	case h == nil && n.Absence != nil:
		return blixardv1.NodePhase_NODE_PHASE_UNREACHABLE
	case h == nil:
		return blixardv1.NodePhase_NODE_PHASE_READY
	case h.Epoch == 0:
		return blixardv1.NodePhase_NODE_PHASE_JOINING
	case h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		return blixardv1.NodePhase_NODE_PHASE_LOST
	case h.Suspect:
		return blixardv1.NodePhase_NODE_PHASE_UNREACHABLE
	}
	return blixardv1.NodePhase_NODE_PHASE_READY
}

func convertResources(r *logv1.Resources) *blixardv1.NodeResources {
	if r == nil {
		return nil
	}
	return &blixardv1.NodeResources{Vcpus: r.Vcpus, MemoryBytes: r.MemoryMib * mib, DiskBytes: r.DiskMib * mib}
}

// Volume converts a volume of a state.
func Volume(view *cluster.State, v *logv1.ClusterVolume) *blixardv1.Volume {
	st := v.GetStatus()
	out := &blixardv1.Volume{
		Name: v.Name, Uid: v.Uid, Labels: v.GetTags().GetLabels(), Annotations: v.GetTags().GetAnnotations(),
		Revision: v.Revision, CreateTime: v.CreateTime, Unnamed: isUnnamed(v.Uid),
		Spec: &blixardv1.VolumeSpec{
			SizeBytes: v.GetSpec().GetSizeMib() * mib, Format: blixardv1.VolumeFormat(v.GetSpec().GetFormat()), Copies: max(v.GetSpec().GetCopies(), 1),
		},
		Status: &blixardv1.VolumeStatus{Phase: blixardv1.VolumePhase(st.GetPhase()), Message: text.Sentence(st.GetMessage()), Node: v.Node,
			SizeBytes: st.GetSizeMib() * mib, Replication: Replication(view, v)},
	}
	for vm, readOnly := range view.VolumeUses(v.Uid) {
		out.Status.Users = append(out.Status.Users, &blixardv1.VolumeUser{Vm: vm.Name, ReadOnly: readOnly})
	}
	return out
}

// isUnnamed reports whether a volume was created for a path of a container image. Only the uid of such a
// volume is that of its VM with numbers.
func isUnnamed(volumeUID string) bool {
	_, number, _ := strings.Cut(volumeUID, ".")
	return number != "" && strings.Trim(number, "0123456789-.") == ""
}

// Snapshot converts a snapshot.
func Snapshot(p *logv1.VMSnapshot) *blixardv1.Snapshot {
	out := &blixardv1.Snapshot{
		Name: p.Name, Uid: p.Uid, Labels: p.GetTags().GetLabels(), Annotations: p.GetTags().GetAnnotations(),
		Revision: p.Revision, CreateTime: p.CreateTime,
		Spec: &blixardv1.SnapshotSpec{Vm: p.Vm, VmUid: p.VmUid, VmSpec: Spec(p.Spec)},
		Status: &blixardv1.SnapshotStatus{
			Phase: blixardv1.SnapshotPhase(p.State), Message: text.Sentence(p.Message), Node: p.Node,
			Hypervisor: p.Hypervisor, SizeBytes: p.GetImage().GetSizeBytes(),
		},
	}
	if i := p.Image; i != nil {
		out.Status.Pause = durationFromMs(i.PausedMs)
		out.Status.HypervisorVersion = i.Version
		out.Status.Machine = i.Machine
		out.Status.Digest = i.Sha256
	}
	if why := p.GetImage().GetWhyNoMemory(); why != "" {
		out.Status.DisksOnly = true
		out.Status.Message = cmp.Or(out.Status.Message, text.Sentence(text.SnapshotHasOnlyDisks.With(why)))
	}
	return out
}

// Image converts an image. nodeName returns the name of a node.
func Image(a *logv1.ArtifactRecord, nodeName func(uint64) string) *blixardv1.Image {
	out := &blixardv1.Image{
		Name: a.Name, Uid: a.Digest, Labels: a.GetTags().GetLabels(), Annotations: a.GetTags().GetAnnotations(),
		Revision: a.Revision, CreateTime: a.CreateTime,
		Spec:   &blixardv1.ImageSpec{Digest: a.Digest, SizeBytes: a.Size, Container: convertContainer(a.Container)},
		Status: &blixardv1.ImageStatus{UseCount: a.References},
	}
	for _, id := range a.Nodes {
		if name := nodeName(id); name != "" {
			out.Status.Nodes = append(out.Status.Nodes, name)
		}
	}
	return out
}

func convertContainer(c *logv1.ContainerConfig) *blixardv1.ContainerConfig {
	if c == nil {
		return nil
	}
	return &blixardv1.ContainerConfig{
		References: c.References, ManifestDigest: c.ManifestDigest, Architecture: c.Architecture, Entrypoint: c.Entrypoint, Command: c.Command,
		Env: c.Env, WorkingDir: c.WorkingDir, User: c.User, StopSignal: c.StopSignal, Volumes: c.Volumes, ExposedPorts: c.ExposedPorts,
		Health: c.Health,
	}
}

// ContainerRecord converts the configuration of an uploaded image. The result has no digest of a manifest, which only a pull can verify.
func ContainerRecord(c *blixardv1.ContainerConfig) *logv1.ContainerConfig {
	return &logv1.ContainerConfig{
		Architecture: c.Architecture, Entrypoint: c.Entrypoint, Command: c.Command, Env: c.Env, WorkingDir: c.WorkingDir, User: c.User,
		StopSignal: c.StopSignal, Volumes: c.Volumes, ExposedPorts: c.ExposedPorts, Health: c.Health,
	}
}

// GuestKernel converts a kernel for VMs with container images.
func GuestKernel(k *logv1.GuestKernel) *blixardv1.GuestKernel {
	return &blixardv1.GuestKernel{
		Version: k.Version, Kernel: k.Kernel, Initrd: k.Initrd, Modules: k.Modules, CreateTime: k.CreateTime, Pinned: k.Pinned,
	}
}

// Event converts an event.
func Event(e *logv1.Event) *blixardv1.Event {
	return &blixardv1.Event{
		Revision: e.Index, Time: timestamppb.New(time.Unix(0, e.WallTime)), Type: e.Type, Vm: e.Vm, VmUid: e.VmUid,
		Node: e.Node, Message: text.Sentence(e.Message), Principal: e.Principal,
	}
}

// Removal converts a removal. Kinds have the same numbers in records and in the API.
func Removal(r *logv1.Removed) *blixardv1.Removal {
	out := &blixardv1.Removal{Kind: blixardv1.Kind(r.Kind), Name: r.Name, Uid: r.Uid, ExitCode: r.ExitCode}
	if r.Kind == logv1.Kind_KIND_NODE {
		out.Uid = cluster.UIDOf(&logv1.Node{Id: r.NodeId})
	}
	return out
}

// Each converts a list.
func Each[T, U any](list []T, f func(T) U) (out []U) {
	for _, x := range list {
		out = append(out, f(x))
	}
	return out
}
