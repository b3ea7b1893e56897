package api

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

func (s diskService) ListOrphanedDisks(
	ctx context.Context, req *blixardv1.ListOrphanedDisksRequest,
) (*blixardv1.ListOrphanedDisksResponse, error) {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}

	files, unreachable := s.listOrphanedDisks(ctx, view, view.Nodes)
	response := &blixardv1.ListOrphanedDisksResponse{UnreachableNodes: unreachable}
	for _, entry := range groupDisks(view, files) {
		response.Disks = append(response.Disks, entry.listed(req.Trash)...)
	}
	return response, nil
}

func (s diskService) GetOrphanedDisk(ctx context.Context, req *blixardv1.GetOrphanedDiskRequest) (*blixardv1.OrphanedDisk, error) {
	disk, _, err := s.findOrphanedDisk(ctx, req.Id, req.Node)
	if err != nil {
		return nil, err
	}
	return resource.OrphanedDisk(disk), nil
}

func (s diskService) DeleteOrphanedDisk(
	ctx context.Context, req *blixardv1.DeleteOrphanedDiskRequest,
) (*blixardv1.OrphanedDisk, error) {
	found, err := s.findEntry(ctx, req.Id, req.Node)
	if err != nil {
		return nil, err
	}
	if found.id != "" {
		found.files = slices.DeleteFunc(found.files, hasLeftTrash)
	}
	if len(found.files) == 0 {
		return nil, errNoEntry(req.Id, found.unreachable)
	}

	for _, file := range found.files {
		if _, err := s.requireOwnerRight(ctx, file); err != nil {
			return nil, err
		}
	}

	// The best copy goes last, so that a failure does not leave only worse ones.
	for _, file := range slices.Backward(found.files) {
		if err := s.hosts.DeleteOrphanedDisk(ctx, found.view.NodeByName(file.Node), file.Id); err != nil {
			return nil, err
		}
	}
	return found.public(), nil
}

// requireOwnerRight returns the project of the VM or the volume that has left a disk, or why the caller may not change that owner.
func (s diskService) requireOwnerRight(ctx context.Context, disk *logv1.OrphanedDisk) (project string, _ error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return "", err
	}

	// The trash follows its host into another cluster, in which the uid of the owner means another VM.
	if disk.Deleted {
		if err := gate.Require(ctx, access.Administer); err != nil {
			return "", err
		}
	}

	vm := view.VMByUID(disk.VmUid)
	volume := view.VolumeByUID(disk.Id)
	var owner index.Claim
	switch {
	case vm != nil:
		owner = index.Claim{Kind: index.ClaimVM, Name: vm.Name}
	case volume != nil:
		owner = index.Claim{Kind: index.ClaimVolume, Name: volume.Name}
	default:
		// The owner may have been in any project. Each editor can create a namesake, so that gives no right.
		namesake := cmp.Or(view.VM(disk.Vm).GetProject(), view.Volume(disk.Disk).GetProject())
		return cmp.Or(disk.Project, namesake), gate.Require(ctx, access.Deploy)
	}

	if access.IsGuarded(view, vm) {
		if err := gate.Require(ctx, access.ReachHost); err != nil {
			return "", err
		}
	}
	return access.ProjectOf(view, owner), gate.RequireClaim(ctx, view, owner.Kind, owner.Name)
}

// listTimeout limits the wait for hosts that don't respond.
const listTimeout = 10 * time.Second

// listOrphanedDisks asks the hosts among nodes for their orphaned disks, and returns the hosts that did not answer.
func (s diskService) listOrphanedDisks(
	ctx context.Context, view *cluster.State, nodes iter.Seq[*logv1.Node],
) (list []*logv1.OrphanedDisk, unreachable []string) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()

	var mu sync.Mutex
	var wait sync.WaitGroup
	for _, host := range hostsToAsk(view, nodes) {
		wait.Go(func() {
			disks, err := s.hosts.ListOrphanedDisks(ctx, host)

			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				unreachable = append(unreachable, host.Name)
				return
			}
			for _, disk := range withoutUnlocated(view, host, disks) {
				disk.Node = host.Name
				list = append(list, disk)
			}
		})
	}
	wait.Wait()

	slices.SortFunc(list, func(a, b *logv1.OrphanedDisk) int {
		return cmp.Or(a.OrphanTime.AsTime().Compare(b.OrphanTime.AsTime()), strings.Compare(a.Node, b.Node), strings.Compare(a.Id, b.Id))
	})
	slices.Sort(unreachable)
	return list, unreachable
}

// hostsToAsk returns the hosts among nodes. An absent host is left out if a newer node has its address, because
// that node would answer in its place.
func hostsToAsk(view *cluster.State, nodes iter.Seq[*logv1.Node]) (hosts []*logv1.Node) {
	newestAt := map[string]uint64{} // the id of the newest node, by address
	for node := range nodes {
		newestAt[node.Address] = max(newestAt[node.Address], node.Id, view.NodeAt(node.Address).GetId())
	}

	for node := range nodes {
		if node.Host == nil {
			continue
		}
		isAbsent := node.Lost || !record.Responds(node)
		hasSuccessor := newestAt[node.Address] != node.Id
		if isAbsent && hasSuccessor {
			continue
		}
		hosts = append(hosts, node)
	}
	return hosts
}

// withoutUnlocated removes the files that a volume may still get after a restore. Their host has no desired state for them, so
// it regards them as orphaned.
func withoutUnlocated(view *cluster.State, host *logv1.Node, disks []*logv1.OrphanedDisk) []*logv1.OrphanedDisk {
	if host.Host.InventoryPending {
		return nil
	}

	isUnlocated := map[string]bool{}
	for _, report := range host.Host.OrphanVolumes {
		isUnlocated[report.Uid] = view.UnlocatedVolumeFor(report) != nil
	}
	return slices.DeleteFunc(disks, func(d *logv1.OrphanedDisk) bool {
		// A file that was just chosen is still reported as orphaned until its host has received the desired state.
		volume := view.VolumeByUID(d.Id)
		return isUnlocated[d.Id] || volume.GetLocating() != nil || volume.GetNodeId() == host.Id
	})
}

// findOrphanedDisk returns the file that a restore takes for an id, and its host.
func (s diskService) findOrphanedDisk(ctx context.Context, id, node string) (*logv1.OrphanedDisk, *logv1.Node, error) {
	found, err := s.findEntry(ctx, id, node)
	if err != nil {
		return nil, nil, err
	}
	file, err := found.source(found.unreachable)
	if err != nil {
		return nil, nil, err
	}
	return file, found.view.NodeByName(file.Node), nil
}

// foundEntry is an entry, the state that has its hosts, and the hosts that did not answer.
type foundEntry struct {
	*diskEntry
	view        *cluster.State
	unreachable []string
}

const listAdvice = "'blixard disk list --trash' and 'blixard disk list --orphaned' show the names, and with '-o wide' each copy as HOST/ID"

// findEntry returns an entry, or one file as an entry of its own. The files of one volume can have the same id, so a file requires its host.
func (s diskService) findEntry(ctx context.Context, id, node string) (foundEntry, error) {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return foundEntry{}, err
	}

	if strings.HasPrefix(id, entryPrefix) {
		files, unreachable := s.listOrphanedDisks(ctx, view, view.Nodes)
		for _, entry := range groupDisks(view, files) {
			if entry.id == id {
				return foundEntry{entry, view, unreachable}, nil
			}
		}
		return foundEntry{}, errNoEntry(id, unreachable)
	}

	if node == "" {
		return foundEntry{}, apierr.Invalid("node", "the host of the disk is missing", listAdvice)
	}
	host := view.NodeByName(node)
	if host == nil {
		return foundEntry{}, backend.NotFound(text.NodeNotFound, node)
	}

	files, unreachable := s.listOrphanedDisks(ctx, view, slices.Values([]*logv1.Node{host}))
	if len(unreachable) > 0 {
		return foundEntry{}, apierr.FailedPrecondition(node+" did not respond", "'blixard node list' shows its state")
	}
	for _, entry := range groupDisks(view, files) { // which marks an outdated file
		for _, file := range entry.files {
			if file.Id == id {
				return foundEntry{diskEntry: &diskEntry{files: []*logv1.OrphanedDisk{file}}, view: view}, nil
			}
		}
	}
	return foundEntry{}, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "id",
		fmt.Sprintf("%s has no orphaned or deleted disk with the id %q", node, id), listAdvice)
}

func errNoEntry(id string, unreachable []string) error {
	if len(unreachable) > 0 {
		return apierr.FailedPrecondition(fmt.Sprintf("no responding host has %q, and %s did not respond", id, strings.Join(unreachable, ", ")),
			"'blixard node list' shows the hosts")
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "id", fmt.Sprintf("no host has an orphaned or deleted disk with the id %q", id), listAdvice)
}

func (s diskService) AdoptOrphanedDisk(ctx context.Context, req *blixardv1.AdoptOrphanedDiskRequest) (*blixardv1.Volume, error) {
	disk, host, err := s.findOrphanedDisk(ctx, req.Id, req.Node)
	if err != nil {
		return nil, err
	}
	project, err := s.requireOwnerRight(ctx, disk)
	if err != nil {
		return nil, err
	}
	if disk.Format == logv1.VolumeFormat_VOLUME_FORMAT_UNSPECIFIED {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id",
			fmt.Sprintf("%s is a directory or an archive, and can't become a volume", disk.Id),
			fmt.Sprintf("copy its files from %s on %s; a directory can also return into its VM, as VM/directory", disk.Path, disk.Node))
	}

	spec := &logv1.VolumeSpec{SizeMib: disk.SizeMib, Format: disk.Format}
	if err := apierr.From(vmspec.ValidateVolume(req.Volume, spec)); err != nil {
		return nil, err
	}
	op := &logv1.CreateVolumeOp{Name: req.Volume, Spec: spec, Host: host.Name, Written: true}
	cmd := &logv1.Command{Project: cmp.Or(req.Project, project), Op: &logv1.Command_CreateVolume{CreateVolume: op}}

	// The next deploy of its project manages such a volume again. Without the mark, it would count as external.
	if disk.Project != "" && req.Volume == disk.Disk {
		cmd.Tags = tagsOf(nil, map[string]string{rollout.ImportAnnotation: disk.OrphanTime.AsTime().Format(time.RFC3339Nano)})
	}
	resp, err := s.changes.Submit(ctx, req.RequestId, cmd)
	if err != nil {
		return nil, err
	}
	volume := resp.GetVolume()

	err = s.hosts.AdoptOrphanedDisk(ctx, host, disk.Id, volume.Uid)
	if isRefusal(err) {
		// The host has not responded. The volume is kept, because it may have the only copy.
		return nil, errMaybeAdopted(req.Volume, err)
	}
	if err != nil {
		// The host has reported a failure, so the volume is empty.
		s.rollBackVolume(ctx, volume)
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", "the disk was not adopted: "+err.Error(),
			"'blixard disk list --orphaned' or 'blixard disk list --trash' shows it")
	}

	created, err := s.store.AwaitVolume(ctx, volume.Uid)
	if err != nil {
		return nil, errMaybeAdopted(req.Volume, err)
	}
	return resource.Volume(s.localState(ctx), created), nil
}

func errMaybeAdopted(volume string, cause error) error {
	return apierr.Unavailable(fmt.Sprintf("the volume %s may or may not have the disk: %v", volume, cause),
		"'blixard volume get "+volume+"' shows it")
}
