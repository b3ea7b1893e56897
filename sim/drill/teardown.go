package drill

import (
	"math/rand/v2"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// drillTeardown deletes all VMs, snapshots, volumes, secrets, networks and floating addresses. A network must be kept while a VM
// uses it. No other request may be refused, and no record may remain.
//
// A cluster of one machine also waits until its files are collected.
func drillTeardown(w *env, _ *rand.Rand) {
	for _, vm := range world.SortedValues(w.Newest.VMs) {
		w.expectNetworksKept(vm.Name)
		w.mustDelete(&logv1.DeleteVMOp{Name: vm.Name})
	}
	w.checkers.AwaitConvergence(noLeftovers, "the deletion of all VMs")

	for _, snapshot := range world.SortedValues(w.Newest.Snapshots) {
		w.mustDelete(&logv1.DeleteSnapshotOp{Name: snapshot.Name})
	}
	for _, volume := range world.SortedValues(w.Newest.Volumes) {
		w.mustDelete(&logv1.DeleteVolumeOp{Name: volume.Name})
	}
	if w.IsOver() {
		return
	}

	leader := w.Leader().Daemon.Node
	w.deleteNetworksAndSecrets(leader)
	w.checkers.AwaitConvergence(noLeftovers, "the deletion of all resources")
	w.checkNoRecords(leader.View())

	if len(w.Newest.Nodes) == 1 && w.clients.Workload.Files > 0 {
		retentionMs := uint32(check.ArtifactRetention().Milliseconds())
		w.RunFor(w.realDuration(retentionMs) + 2*roundTrips)
		w.checkCollected(leader.View())
	}
}

// expectNetworksKept tries to delete each network of a VM, which must be refused.
func (w *env) expectNetworksKept(name string) {
	for _, attachment := range w.Newest.VMs[name].GetAttachments() {
		op := w.clients.Do(client.NewOperation(&logv1.DeleteNetworkOp{Name: attachment.Network}))
		if op.Error == nil && w.Newest.VMs[name] != nil {
			w.FailRun("what lives has its address", "the network %s is deleted, and %s is attached to it", attachment.Network, name)
		}
	}
}

// deleteNetworksAndSecrets deletes all networks except the default one, all floating addresses and all secrets.
func (w *env) deleteNetworksAndSecrets(leader *core.Node) {
	leader.View().Networks(func(network *logv1.ClusterNetwork) bool {
		if network.Name != vmspec.DefaultNetwork {
			w.mustDelete(&logv1.DeleteNetworkOp{Name: network.Name})
		}
		return true
	})
	for _, floating := range leader.View().FloatingAddresses() {
		w.mustDelete(&logv1.DeleteFloatingAddressOp{Address: floating.Address})
	}
	for _, secret := range leader.View().Secrets() {
		w.mustDelete(&logv1.DeleteSecretOp{Name: secret.Name})
	}
}

// lastingRecords has the key prefixes of the records that belong to no VM, snapshot, volume or network.
// SSH host keys are among them, because a key can be created before its VM. So is the inventory, because backups outlive their subjects.
// The record of an import outlives its VM, as its original does.
var lastingRecords = []string{"a", "backups", "ca", "d", "e", "f", "i", "import", "inventory", "k", "m", "n", "r", "token", "user", "webhook"}

// checkNoRecords fails the run if a record of a deleted resource remains.
func (w *env) checkNoRecords(state *cluster.State) {
	lastingKeys := []string{"w/" + vmspec.DefaultNetwork, "backup/cluster", "backup/pruning"}
	state.Records(func(key string, _ []byte) {
		prefix, _, _ := strings.Cut(key, "/")
		if !slices.Contains(lastingRecords, prefix) && !slices.Contains(lastingKeys, key) {
			w.FailRun(noLeftovers, "the state still has the record %q", key)
		}
	})
}

func (w *env) checkCollected(state *cluster.State) {
	state.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if check.IsCollectable(a) {
			w.FailRun(noLeftovers, "the file %.8s is still kept after an hour without use", a.Digest)
		}

		hasShortRetention := int64(state.Meta().Settings.ImageRetentionMs) <= check.ArtifactRetention().Milliseconds()
		if hasShortRetention && a.References == 0 && check.IsOfDeploys(a) {
			w.FailRun(noLeftovers, "the image %.8s of a deploy is still kept after its retention", a.Digest)
		}
		return true
	})
}

// mustDelete fails the run unless an operation deletes its resource, or finds it gone.
func (w *env) mustDelete(what proto.Message) {
	op := w.clients.Do(client.NewOperation(what))
	isRefused := op.Error != nil && op.Error.Code != logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	if op.Unknown || isRefused {
		w.FailRun(noLeftovers, "%v: %v", what, op)
	}
}
