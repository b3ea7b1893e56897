package api

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/text"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// measureTimeout limits the measurement of one node.
	measureTimeout = 2 * time.Minute
	// parallelMeasurements bounds the answers of nodes that a server holds at once.
	parallelMeasurements = 16
	// maxProblemBytes limits a text that comes from a node.
	maxProblemBytes = 500
)

// spaceKinds has the kinds in the order of an answer, each with the way to get its space back.
var spaceKinds = []struct {
	kind   blixardv1.SpaceKind
	advice string
}{
	{blixardv1.SpaceKind_SPACE_KIND_IMAGES, "'blixard image prune -a' deletes the unused container images, and 'blixard image delete NAME' others"},
	{blixardv1.SpaceKind_SPACE_KIND_VMS, "'blixard vm delete NAME' deletes the disks of a VM"},
	{blixardv1.SpaceKind_SPACE_KIND_VOLUMES, "'blixard volume prune -a' deletes the unused ones"},
	{blixardv1.SpaceKind_SPACE_KIND_SNAPSHOTS, "'blixard snapshot delete NAME'"},
	{blixardv1.SpaceKind_SPACE_KIND_TRASH, "empties itself; 'blixard disk list --trash' and 'blixard disk purge NAME' are faster"},
	{blixardv1.SpaceKind_SPACE_KIND_ORPHANED_DISKS, "check 'blixard disk list --orphaned', and then 'blixard disk purge NAME'"},
	{blixardv1.SpaceKind_SPACE_KIND_KERNELS, "the cluster keeps four, and older ones while a VM, a rollback or a snapshot needs them"},
	{blixardv1.SpaceKind_SPACE_KIND_TEMPLATES, "a host keeps at most 16, and deletes each a week after its last use"},
	{blixardv1.SpaceKind_SPACE_KIND_NIX_STORE, "run nix-collect-garbage on the node, which is safe at any time"},
	{blixardv1.SpaceKind_SPACE_KIND_LOGS, "the logs of a VM have a size limit, and are deleted with it"},
	{blixardv1.SpaceKind_SPACE_KIND_STATE, "the database reuses its space, and old events are deleted after a week"},
	{blixardv1.SpaceKind_SPACE_KIND_OTHER, "caches and temporary files, which the node cleans up itself"},
}

// MeasureSpace reads the local state, because a full disk may have ended the quorum.
func (s nodeService) MeasureSpace(ctx context.Context, req *blixardv1.MeasureSpaceRequest) (*blixardv1.MeasureSpaceResponse, error) {
	view, err := s.store.State(ctx, !s.store.Status().Quorum)
	if err != nil {
		return nil, err
	}

	var nodes []*logv1.Node
	for node := range view.Nodes {
		isWanted := req.Node == "" || req.Node == node.Name
		if isWanted && !node.Lost {
			nodes = append(nodes, node)
		}
	}
	if len(nodes) == 0 {
		return nil, apierr.From(text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "node", text.NodeNotFound, req.Node))
	}
	slices.SortFunc(nodes, func(a, b *logv1.Node) int { return strings.Compare(a.Name, b.Name) })

	response := &blixardv1.MeasureSpaceResponse{
		Nodes:          make([]*blixardv1.NodeSpace, len(nodes)),
		RepositorySize: resource.RepositorySize(view.BackupConfig().GetSize()),
	}
	namer := newSpaceNamer(view)
	slots := make(chan struct{}, parallelMeasurements)
	var measuring sync.WaitGroup
	for i, node := range nodes {
		slots <- struct{}{}
		measuring.Go(func() {
			defer func() { <-slots }()
			response.Nodes[i] = s.measureNode(ctx, node, namer, req.Verbose)
		})
	}
	measuring.Wait()
	return response, nil
}

func (s nodeService) measureNode(ctx context.Context, node *logv1.Node, namer spaceNamer, keepsItems bool) *blixardv1.NodeSpace {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	measured, err := s.hosts.MeasureFiles(ctx, node)
	if err != nil {
		return &blixardv1.NodeSpace{Node: node.Name, Problem: shortenProblem(err.Error())}
	}

	space := &blixardv1.NodeSpace{
		Node:      node.Name,
		DiskBytes: measured.DiskBytes,
		FreeBytes: measured.FreeBytes,
		Problem:   shortenProblem(measured.Problem),
	}
	items := namer.itemsOf(measured.Files)
	for _, entry := range spaceKinds {
		usage := sumItems(items[entry.kind])
		usage.Kind = entry.kind
		usage.Advice = entry.advice
		if !keepsItems {
			usage.Items = nil
		}
		space.Usage = append(space.Usage, usage)
	}
	return space
}

func shortenProblem(problem string) string {
	return strings.ToValidUTF8(problem[:min(len(problem), maxProblemBytes)], "")
}

func sumItems(items map[string]*blixardv1.SpaceItem) *blixardv1.SpaceUsage {
	usage := &blixardv1.SpaceUsage{}
	for _, item := range items {
		usage.Items = append(usage.Items, item)
		usage.TotalCount++
		usage.SizeBytes += item.SizeBytes
		if item.Active {
			usage.ActiveCount++
		} else {
			usage.ReclaimableBytes += item.SizeBytes
		}
	}

	slices.SortFunc(usage.Items, func(a, b *blixardv1.SpaceItem) int {
		return cmp.Or(cmp.Compare(b.SizeBytes, a.SizeBytes), strings.Compare(a.Name, b.Name))
	})
	return usage
}

// spaceNamer relates the files of nodes to the records of a state.
type spaceNamer struct {
	view      *cluster.State
	snapshots map[string]string // names, by uid
	kernels   map[string]string // versions, by the digests of their files
}

func newSpaceNamer(view *cluster.State) spaceNamer {
	namer := spaceNamer{view: view, snapshots: map[string]string{}, kernels: map[string]string{}}
	for snapshot := range view.Snapshots {
		namer.snapshots[snapshot.Uid] = snapshot.Name
	}

	// Kernels may share a file, which then counts for the current one.
	for _, kernel := range slices.Backward(view.Kernels()) {
		for _, file := range bootspec.KernelFiles(kernel) {
			namer.kernels[file.Digest] = kernel.Version
		}
	}
	return namer
}

// itemsOf returns the items that some files form, by their kinds and names.
func (n spaceNamer) itemsOf(files []*hostv1.MeasuredFile) map[blixardv1.SpaceKind]map[string]*blixardv1.SpaceItem {
	items := map[blixardv1.SpaceKind]map[string]*blixardv1.SpaceItem{}
	for _, file := range files {
		kind, name, isActive := n.describe(file)
		if items[kind] == nil {
			items[kind] = map[string]*blixardv1.SpaceItem{}
		}
		if items[kind][name] == nil {
			items[kind][name] = &blixardv1.SpaceItem{Name: name, Active: isActive}
		}
		items[kind][name].SizeBytes += file.Bytes
	}
	return items
}

func (n spaceNamer) describe(file *hostv1.MeasuredFile) (_ blixardv1.SpaceKind, name string, isActive bool) {
	switch file.Kind {
	case blixardv1.SpaceKind_SPACE_KIND_IMAGES:
		return n.describeArtifact(file.Id)
	case blixardv1.SpaceKind_SPACE_KIND_VOLUMES:
		return n.describeVolume(file.Id)
	case blixardv1.SpaceKind_SPACE_KIND_VMS, blixardv1.SpaceKind_SPACE_KIND_LOGS:
		return file.Kind, cmp.Or(n.view.VMByUID(file.Id).GetName(), file.Id), true
	case blixardv1.SpaceKind_SPACE_KIND_SNAPSHOTS:
		return file.Kind, cmp.Or(n.snapshots[file.Id], file.Id), false
	case blixardv1.SpaceKind_SPACE_KIND_TRASH, blixardv1.SpaceKind_SPACE_KIND_ORPHANED_DISKS:
		return file.Kind, file.Id, false
	}
	return file.Kind, file.Id, !file.Garbage
}

func (n spaceNamer) describeArtifact(digest string) (_ blixardv1.SpaceKind, name string, isActive bool) {
	artifact := n.view.Artifact(digest)
	if artifact == nil {
		return blixardv1.SpaceKind_SPACE_KIND_IMAGES, "sha256:" + digest, false
	}
	if isInternal(n.view, artifact, nil) {
		return blixardv1.SpaceKind_SPACE_KIND_KERNELS, n.kernels[digest], true
	}
	if n.isOlderKernel(artifact) {
		return blixardv1.SpaceKind_SPACE_KIND_KERNELS, "older kernels", true
	}

	name = cmp.Or(artifact.Name, strings.Join(artifact.Container.GetReferences(), ", "), "sha256:"+digest)
	return blixardv1.SpaceKind_SPACE_KIND_IMAGES, name, artifact.References > 0
}

// isOlderKernel reports whether a VM has an artifact as a part of a kernel that the cluster no longer lists.
func (n spaceNamer) isOlderKernel(artifact *logv1.ArtifactRecord) bool {
	isArtifact := func(file *blixardv1.ImageRef) bool { return file.GetDigest() == artifact.Digest }
	for _, name := range index.First(n.view.Usage().OfArtifact(artifact.Digest), maxImageUsers) {
		boot := n.view.VM(name).GetSpec().GetBoot()
		if bootspec.HasPrograms(boot) && slices.ContainsFunc(bootspec.KernelFiles(bootspec.KernelOf(boot)), isArtifact) {
			return true
		}
	}
	return false
}

func (n spaceNamer) describeVolume(uid string) (_ blixardv1.SpaceKind, name string, isActive bool) {
	volume := n.view.VolumeByUID(uid)
	if volume == nil {
		return blixardv1.SpaceKind_SPACE_KIND_ORPHANED_DISKS, uid, false
	}
	if owner := n.view.VMByUID(volume.Owner); owner != nil {
		return blixardv1.SpaceKind_SPACE_KIND_VMS, owner.Name, true
	}

	for range n.view.VolumeUses(uid) {
		return blixardv1.SpaceKind_SPACE_KIND_VOLUMES, volume.Name, true
	}
	return blixardv1.SpaceKind_SPACE_KIND_VOLUMES, volume.Name, false
}
