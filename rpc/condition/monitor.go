// Package condition finds out how full the volumes are, whether their file systems are damaged, and when the
// certificates of the nodes expire. The API, the metrics and the alerts use that. Originals does the same for the old
// services of taken-over VMs.
//
//	the state: which host has which volume ──► Monitor ◄── each node, which reads its own files
//
// The figures change all the time, so they are not replicated and cause no log entries. Each server asks for itself.
package condition

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/storage/ext4/summary"
)

const (
	// A round begins after minPause, or after pausePerNode for each node of a large cluster.
	minPause     = 15 * time.Second
	pausePerNode = 50 * time.Millisecond
	// callTimeout limits one call of a round, and measureTimeout all calls for which a user waits.
	callTimeout    = 10 * time.Second
	measureTimeout = 2 * time.Second
	maxCalls       = 32
)

// Report is what nodes have answered.
type Report struct {
	// Volumes is by the uid of the volume.
	Volumes map[string]*blixardv1.VolumeContent
	// Certificates has the end of each node's certificate, by the id of the node.
	Certificates map[uint64]time.Time
}

// Monitor keeps the newest answer of each node. Any goroutine may use it.
type Monitor struct {
	Store backend.Store
	Hosts *hostapi.Client

	mu     sync.Mutex
	latest Report
}

// Latest returns the result of the last round, which the caller must not modify.
func (m *Monitor) Latest() Report {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.latest
}

// Run keeps the result of Latest up to date, until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	// The first round comes early, or the alerts of a server that has restarted would count as resolved.
	for pause := time.Second; ; {
		if !ctxtime.Sleep(ctx, pause) {
			return
		}

		if view := m.Store.Recent(); view != nil {
			m.Poll(ctx, view)
			pause = max(minPause, time.Duration(view.HostCount())*pausePerNode)
		}
	}
}

// Poll asks all nodes once. The last answer of a silent node still counts, because its problems have not ended.
func (m *Monitor) Poll(ctx context.Context, view *cluster.State) {
	previous := m.Latest()
	next := Report{Volumes: map[string]*blixardv1.VolumeContent{}, Certificates: map[uint64]time.Time{}}

	questions := map[uint64][]string{}
	for node := range view.Nodes {
		questions[node.Id] = nil
		if end, isKnown := previous.Certificates[node.Id]; isKnown {
			next.Certificates[node.Id] = end
		}
	}
	for volume := range view.Volumes {
		if !hasFile(volume) {
			continue
		}
		questions[volume.NodeId] = append(questions[volume.NodeId], volume.Uid)
		if content := previous.Volumes[volume.Uid]; content != nil {
			next.Volumes[volume.Uid] = content
		}
	}

	answers := m.ask(ctx, view, questions)
	maps.Copy(next.Volumes, answers.Volumes)
	maps.Copy(next.Certificates, answers.Certificates)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.latest = next
}

// Measure sets the content of those volumes whose hosts answer within 2 s.
func (m *Monitor) Measure(ctx context.Context, view *cluster.State, volumes ...*blixardv1.Volume) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()

	questions := map[uint64][]string{}
	for _, volume := range volumes {
		if stored := view.VolumeByUID(volume.Uid); stored != nil && hasFile(stored) {
			questions[stored.NodeId] = append(questions[stored.NodeId], stored.Uid)
		}
	}

	answers := m.ask(ctx, view, questions)
	for _, volume := range volumes {
		volume.Status.Content = answers.Volumes[volume.Uid]
	}
}

func hasFile(volume *logv1.ClusterVolume) bool {
	return volume.IsCreated() && volume.Spec.GetFormat() != logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
}

// ask calls some nodes, each with the uids of its volumes. A node can answer only for those.
func (m *Monitor) ask(ctx context.Context, view *cluster.State, questions map[uint64][]string) Report {
	answers := Report{Volumes: map[string]*blixardv1.VolumeContent{}, Certificates: map[uint64]time.Time{}}
	var mu sync.Mutex
	var calls errgroup.Group
	calls.SetLimit(maxCalls)

	for id, uids := range questions {
		node := view.Node(id)
		if node == nil || node.Lost || m.Hosts.IsSilent(node) {
			continue
		}

		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			response, err := m.Hosts.ReadCondition(ctx, node, uids)
			if err != nil {
				return err
			}

			mu.Lock()
			defer mu.Unlock()
			if response.CertificateExpireTime.IsValid() {
				answers.Certificates[id] = response.CertificateExpireTime.AsTime()
			}
			for _, uid := range uids {
				if content := response.Volumes[uid]; content != nil && len(content.FileSystems) <= summary.MaxFileSystems {
					answers.Volumes[uid] = content
				}
			}
			return nil
		})
	}
	_ = calls.Wait() // a node that is down has an alert of its own

	// A host can't tell another kind of file system from ext4 that has lost its superblock.
	for uid, content := range answers.Volumes {
		if len(content.FileSystems) == 0 && mustHaveExt4(view, view.VolumeByUID(uid)) {
			answers.Volumes[uid] = &blixardv1.VolumeContent{FileSystems: []*blixardv1.FileSystem{{Damaged: true}}}
		}
	}
	return answers
}

// mustHaveExt4 reports whether Blixard's agent mounts a volume.
func mustHaveExt4(view *cluster.State, volume *logv1.ClusterVolume) bool {
	if volume.Spec.GetSizeMib()*blixardv1.MiB < abi.MinFormattedBytes {
		return false
	}

	mountsIt := func(mount *blixardv1.VolumeMount) bool { return mount.Volume == volume.Name && mount.MountPoint != "" }
	for vm := range view.VolumeUses(volume.Uid) {
		if volume.Disk == bootspec.WritableLayerDisk && bootspec.WritableLayerMiB(vm.Spec.GetBoot()) > 0 {
			return true
		}
		for _, container := range record.Containers(vm) {
			if slices.ContainsFunc(container.Spec.Volumes, mountsIt) {
				return true
			}
		}
	}
	return false
}
